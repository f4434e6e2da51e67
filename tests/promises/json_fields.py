"""Lists the fields of a JSON value with their types, as the recordings of releases have them."""


def fields(path, value):
    """Any value may be null at times, so only the other types are listed. A trend is null for the first minute."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key}"
            yield from fields(f"{path}.{key}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from fields(f"{path}[]", inner)
    elif value is not None and not path.endswith(".trend"):
        yield f"{path} is {({str: 'text', bool: 'boolean'}).get(type(value), 'number')}"
