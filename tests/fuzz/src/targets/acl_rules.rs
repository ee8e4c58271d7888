//! The first line as the rules of ACL SETUSER, the others as commands of that user. A user is stored as its rules and sent
//! to shards as a grant, and must be the same user afterwards.

use meridian_command::{
    Steps,
    acl::{Grant, User},
    resolve,
};

use crate::samples::texts;

pub(crate) fn run(bytes: &[u8]) {
    drop(Grant::decode(bytes));
    let mut lines = bytes.split(|byte| *byte == b'\n');
    // Tabs separate rules, so that a rule can hold a space.
    let rules: Vec<&[u8]> = lines.next().unwrap_or_default().split(|byte| *byte == b'\t').collect();
    let mut user = User::new(false);
    if user.set_all(&rules, false).is_err() {
        assert_eq!(user, User::new(false), "a refused change leaves the user as it was");
        return;
    }
    let stored = User::of_rules(user.rules().iter().map(Vec::as_slice)).expect("stored rules are valid");
    assert_eq!(stored.describe().escape_ascii().to_string(), user.describe().escape_ascii().to_string());
    let grant = Grant::decode(&Grant::encode(b"name", &user)).expect("an encoded grant is valid");
    for line in lines {
        let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let Ok((command, name_len)) = resolve(&words) else { continue };
        assert_eq!(stored.check(command, &words, name_len), user.check(command, &words, name_len));
        // Scripts have rules of their own, so the verdict may differ.
        let _verdict = grant.check(command, &words, name_len, &mut Steps::for_call(words.len()));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = texts(&[
        "on\t>secret\t~k*\t%R~r\t&c\t+@all\t-@dangerous\t+config|get\nGET key\nSET r 1\nCONFIG GET a\nPUBLISH c m",
        "off\tnopass\t(~a\t+get)\t(%RW~b &* +set)\tclearselectors\t(%W~[a-c]? +@write)\nMSET aa 1 b 2",
        "reset\tallkeys\tallchannels\tallcommands\t-select\t+select|0\treads=any\nSELECT 0\nSORT k BY w* STORE d",
        "resetpass\tresetkeys\tresetchannels\tnocommands\tskip-sanitize-payload\t+eval\nEVAL s 1 k\nPSUBSCRIBE *",
    ]);
    let user = User::all_powerful(Some(b"secret"));
    seeds.extend([user.rules().join(&b'\t'), Grant::encode(b"name", &user)]);
    seeds
}
