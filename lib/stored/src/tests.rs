//! The same types in two releases: the later one has added fields at three levels, and a variant.

use super::{DecodeError, StoredForm, decode, encode, encode_item, take_item};

enum Tags {}

impl Tags {
    const RANGE: std::ops::Range<u32> = 1..10;
}

mod earlier {
    use super::Tags;

    #[derive(Clone, PartialEq, Debug)]
    pub(super) struct Spec {
        pub(super) cpus: u32,
    }

    #[derive(Clone, PartialEq, Debug)]
    pub(super) enum Command {
        Create { specs: Vec<Spec>, name: String },
    }

    crate::stored_struct! { StoredSpec = Spec { cpus: u32 } }
    crate::stored_enum! { StoredCommand = Command { Create { specs: Vec<StoredSpec>, name: String } } }
}

#[derive(Clone, PartialEq, Debug, Default)]
struct Failover {
    attempts: u32,
    is_fenced: bool,
}

#[derive(Clone, PartialEq, Debug, Default)]
struct Spec {
    cpus: u32,
    failover: Option<Failover>,
}

#[derive(Clone, PartialEq, Debug)]
enum Command {
    Create { specs: Vec<Spec>, name: String, is_paused: bool },
    Migrate,
}

crate::stored_struct! {
    StoredFailover = Failover { attempts: u32; #[tag(3, since = 5)] is_fenced: bool }
    StoredSpec = Spec { cpus: u32; #[tag(1, since = 3)] failover: Option<StoredFailover> }
}

crate::stored_enum! {
    StoredCommand = Command {
        Create { specs: Vec<StoredSpec>, name: String; #[tag(2, since = 4)] is_paused: bool },
        #[since(6)] Migrate,
    }
}

/// Only the second of its three specs has the failover.
fn create(failover: Option<Failover>, is_paused: bool) -> Command {
    let specs = vec![Spec { cpus: 1, failover: None }, Spec { cpus: 2, failover }, Spec { cpus: 3, failover: None }];
    Command::Create { specs, name: "a".into(), is_paused }
}

fn failover(is_fenced: bool) -> Failover {
    Failover { attempts: 7, is_fenced }
}

const FROZEN: [u8; 7] = [0, 3, 1, 2, 3, 1, b'a'];

#[test]
fn defaults_keep_the_bytes_of_the_earlier_release() {
    let specs = [1, 2, 3].map(|cpus| earlier::Spec { cpus }).into();
    let command = earlier::Command::Create { specs, name: "a".into() };
    assert_eq!(encode::<earlier::StoredCommand, _>(command), FROZEN);
    assert_eq!(encode::<StoredCommand, _>(create(None, false)), FROZEN);
    assert_eq!(decode::<StoredCommand, _>(&FROZEN), Ok(create(None, false)));
}

#[test]
fn extensions_follow_the_frozen_bytes() {
    let command = create(Some(failover(true)), true);
    let bytes = encode::<StoredCommand, _>(command.clone());
    // Each is tag, occurrence, length and value. The value of the first has an extension itself.
    let (of_spec, of_command) = ([1, 1, 6, 1, 7, 3, 0, 1, 1], [2, 0, 1, 1]);
    assert_eq!(bytes, [&FROZEN[..], &of_spec, &of_command].concat());
    assert_eq!(decode::<StoredCommand, _>(&bytes), Ok(command));
}

#[test]
fn required_version_is_the_highest_in_use() {
    for (command, version) in [
        (create(None, false), 1),
        (create(Some(failover(false)), false), 3),
        (create(Some(failover(false)), true), 4),
        (create(Some(failover(true)), true), 5),
        (Command::Migrate, 6),
    ] {
        assert_eq!(StoredCommand::required_version(&command), version, "{command:?}");
    }
}

#[test]
fn earlier_release_halts_at_an_extension() {
    let bytes = encode::<StoredCommand, _>(create(Some(failover(false)), false));
    assert_eq!(decode::<earlier::StoredCommand, _>(&bytes), Err(DecodeError::UnknownTag { tag: 1 }));
}

#[test]
fn invalid_extensions_are_errors() {
    let error = |extensions: &[u8]| decode::<StoredCommand, _>(&[&FROZEN, extensions].concat()).unwrap_err();
    assert_eq!(error(&[1, 1, 6, 1, 7, 9, 0, 1, 1]), DecodeError::UnknownTag { tag: 9 }, "within a value");
    assert_eq!(error(&[1, 3, 2, 1, 7]), DecodeError::UnknownTag { tag: 1 }, "there is no fourth spec");
    assert_eq!(error(&[2, 0, 1, 1, 2, 0, 1, 1]), DecodeError::UnorderedExtensions);
    assert!(matches!(error(&[2, 0, 1, 2]), DecodeError::Invalid(_)), "2 is no boolean");
    assert!(matches!(error(&[2, 0, 1]), DecodeError::Invalid(_)), "truncated");
}

#[test]
fn items_with_extensions_can_be_followed_by_others() {
    let specs = [Spec { cpus: 1, failover: Some(failover(true)) }, Spec { cpus: 2, failover: None }];
    let bytes = specs.clone().map(encode_item::<StoredSpec, _>).concat();
    let (first, rest) = take_item::<StoredSpec, _>(&bytes).unwrap();
    assert_eq!(rest, [2], "an item without extensions has only its frozen bytes");
    let (second, rest) = take_item::<StoredSpec, _>(rest).unwrap();
    assert_eq!(([first, second], rest.len()), (specs, 0));
}
