//! Prints the public items in the JSON files of rustdoc, one per line.

fn main() -> Result<(), public_api::Error> {
    for path in std::env::args().skip(1) {
        // Blanket implementations follow from the others.
        for item in public_api::Builder::from_rustdoc_json(path).omit_blanket_impls(true).build()?.items() {
            println!("{item}");
        }
    }
    Ok(())
}
