//! The Protobuf types that Confluent's serializers import without registering them.

const DAYS: &str = "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY";
const MONTHS: &str =
    "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
const META_OPTIONS: [(&str, &str); 5] =
    [("File", "file"), ("Message", "message"), ("Field", "field"), ("Enum", "enum"), ("EnumValue", "enum_value")];

/// The fields have the numbers from 1 on.
fn message(name: &str, fields: &str) -> String {
    format!("message {name} {{ {} }}", numbered(1, fields.split(';')))
}

fn numbered<'a>(first: usize, items: impl Iterator<Item = &'a str>) -> String {
    (first..).zip(items).map(|(number, item)| format!("{item} = {number};")).collect()
}

/// The text of an imported file.
pub fn source(path: &str) -> Option<String> {
    let (directory, name) = path.strip_suffix(".proto")?.rsplit_once('/')?;
    let package = directory.replace("types", "type").replace('/', ".");
    let body = match (package.as_str(), name) {
        ("google.type", "date") => message("Date", "int32 year; int32 month; int32 day"),
        ("google.type", "timeofday") => message("TimeOfDay", "int32 hours; int32 minutes; int32 seconds; int32 nanos"),
        ("google.type", "money") => message("Money", "string currency_code; int64 units; int32 nanos"),
        ("google.type", "decimal") => message("Decimal", "string value"),
        ("google.type", "latlng") => message("LatLng", "double latitude; double longitude"),
        ("google.type", "dayofweek") => format!("enum DayOfWeek {{ {} }}", numbered(0, DAYS.split(' '))),
        ("google.type", "month") => format!("enum Month {{ {} }}", numbered(0, MONTHS.split(' '))),
        ("confluent.type", "decimal") => message("Decimal", "bytes value; uint32 precision; int32 scale"),
        ("confluent", "meta") => {
            let option = |(of, name)| format!("extend google.protobuf.{of}Options {{ Meta {name}_meta = 1088; }}");
            let meta =
                message("Meta", "string doc; map<string, string> params; repeated string tags; repeated Rule rules");
            let rule = message("Rule", "string name; string doc; string expr; string sql");
            format!("import 'google/protobuf/descriptor.proto'; {meta} {rule} {}", META_OPTIONS.map(option).concat())
        }
        _ => return None,
    };
    Some(format!("syntax = 'proto3'; package {package}; {body}"))
}
