//! Rules that map the subject of a certificate to a name. The name has a limited length, and rules that do not apply
//! leave the subject to the next one.
//!
//! The last line of an input is the subject.

#![no_main]

use libfuzzer_sys::fuzz_target;
use milepost_security::PrincipalMapper;

fuzz_target!(|input: &[u8]| {
    let Ok(input) = str::from_utf8(input) else { return };
    let Some((rules, subject)) = input.rsplit_once('\n') else { return };
    // With repetitions such as `{1000}`, short patterns take megabytes and seconds. This is no attack: the rules come from
    // the configuration.
    if rules.contains('{') {
        return;
    }
    let Ok(mapper) = rules.parse::<PrincipalMapper>() else { return };
    let name = mapper.name(subject);
    // A replacement applies up to twice per character, and can refer to the whole match several times. Upper case can
    // take three times as many bytes.
    let bytes_max = 10 * rules.len() * (subject.len() + 1);
    assert!(name.as_ref().is_none_or(|name| name.len() <= bytes_max), "the name is too long: {name:?}");

    let mapper: PrincipalMapper = format!("{rules},DEFAULT").parse().expect("DEFAULT can follow all rules");
    assert_eq!(mapper.name(subject), name.or_else(|| Some(subject.to_owned())));
});
