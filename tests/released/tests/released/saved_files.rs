//! Every kind of file that users give Berth means the same, however it was saved. A new kind gets a row in [`kinds`].
//!
//! The readers of add-ons, user data, requests to the Kubernetes API, and the secrets for BMCs and downloads are private to their
//! crates, which have such tests.

use std::error::Error;
use std::fmt::Debug;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use berth_interchange::machine::Choices;
use berth_interchange::{Content, checksums, package, vmdk};
use berth_pki::{
    Authority, BrowserCertificate, Bundle, Credentials, Identity, MemberConfig, Role, SealingKey, Token, Validity,
};
use berth_released::{configuration, releases};
use berth_update::index;

const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f größe\n";

type Meaning = Result<String, Box<dyn Error>>;
/// The name of the file, its plain text, and its reader. The other files are beside it.
type Kind = (&'static str, String, fn(&Path) -> Meaning);

fn ways_of_saving(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let windows = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}");
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
    vec![
        ("CR LF", windows.clone().into()),
        ("CR", text.replace('\n', "\r").into()),
        ("a byte-order mark", marked.clone().into()),
        ("UTF-16", utf16(&marked, u16::to_le_bytes)),
        ("big-endian UTF-16", utf16(&marked, u16::to_be_bytes)),
        ("UTF-16 without a mark", utf16(&windows, u16::to_le_bytes)),
        ("UTF-32", marked.chars().map(u32::from).flat_map(u32::to_le_bytes).collect()),
        ("no last line end", text.trim_end().into()),
        ("blank lines around", format!("\n{text}\n \n").into()),
        ("blanks at the end", format!("{}  \n", text.trim_end()).into()),
        ("Ctrl-Z", format!("{windows}\u{1a}").into()),
    ]
}

fn shown<T: Debug, E: Debug>(result: Result<T, E>) -> Meaning {
    result.map(|value| format!("{value:?}")).map_err(|error| format!("{error:?}").into())
}

fn credentials(path: &Path) -> Meaning {
    shown(Credentials::load(path.parent().unwrap()).map(|credentials| credentials.identity().clone()))
}

fn browser_certificate(path: &Path) -> Meaning {
    let loaded = BrowserCertificate::load(&path.with_file_name("cert.pem"), &path.with_file_name("key.pem"));
    shown(loaded.map(|certificate| certificate.expires_at()))
}

/// The command names the clusters of the file, and connects to none.
fn client_configuration(path: &Path) -> Meaning {
    let mut berth = Command::new(berth_integration::program_dir().join("berth"));
    let output = berth.env_clear().env("BERTH_CONFIG", path).args(["--cluster", "none", "vm", "list"]).output()?;
    let message = String::from_utf8(output.stderr)?;
    if message.contains("defined clusters") { Ok(message) } else { Err(message.into()) }
}

fn update_index(path: &Path) -> Meaning {
    let key = berth_update::file::load_or_generate_key(&path.with_file_name("signing.key"))?;
    shown(index::verify(&fs::read(path)?, &berth_update::file::public_key(&key)))
}

fn kinds(dir: &Path) -> Vec<Kind> {
    let released = |name| fs::read_to_string(configuration(releases().last().unwrap()).join(name)).unwrap();
    let validity = Validity::for_days(SystemTime::now(), 1);
    let authority = Authority::generate("lab", validity).unwrap();
    let issued = authority.issue(&Identity::new("lab", Role::Controller, "c1").unwrap(), &[], validity).unwrap();
    issued.save(dir).unwrap();
    let bundle = Bundle {
        cluster: "lab".into(),
        member: MemberConfig::new(1, "c1", "192.0.2.1", ""),
        initial_members: Vec::new(),
        ca_pem: issued.ca_pem.clone(),
        cert_pem: issued.cert_pem.clone(),
        key_pem: issued.key_pem.clone(),
        sealing_key: None,
    };
    bundle.save(&dir.join("c1.bundle")).unwrap();
    let written = |name| fs::read_to_string(dir.join(name)).unwrap();
    let signing_key = berth_update::file::load_or_generate_key(&dir.join("signing.key")).unwrap();
    let digits = "ab".repeat(32);
    vec![
        ("config.yaml", released("config.yaml"), client_configuration),
        ("controller.toml", released("controller.minimal.toml"), |path| {
            shown(berth_controller::config::Config::load(path))
        }),
        ("hostd.toml", released("hostd.minimal.toml"), |path| shown(berth_hostd::config::Config::load(path))),
        ("vm.yaml", released("vm.minimal.yaml"), |path| {
            shown(berth_cli::read_manifest("", &berth_text::read_file(path)?))
        }),
        ("berth-install.toml", format!("role = 'host'\nssh_keys = ['{}']\n", SSH_KEY.trim()), |path| {
            shown(berth_appliance::answers::Answers::parse(&fs::read(path)?, &[]))
        }),
        ("settings.toml", "serial_port = 'ttyS1'\n[network]\naddress = 'dhcp'\n".to_owned(), |path| {
            shown(berth_appliance::settings::Settings::parse(&fs::read(path)?))
        }),
        ("ca.pem", written("ca.pem"), credentials),
        ("cert.pem", written("cert.pem"), credentials),
        ("key.pem", written("key.pem"), credentials),
        ("cert.pem", written("cert.pem"), browser_certificate),
        ("key.pem", written("key.pem"), browser_certificate),
        ("servers.pem", written("ca.pem"), |path| {
            shown(berth_http::HttpSettings { ca_files: vec![path.into()], ..Default::default() }.validate())
        }),
        ("c1.bundle", written("c1.bundle"), |path| {
            shown(Bundle::load(path).map(|bundle| (bundle.member, bundle.cert_pem)))
        }),
        ("sealing.key", SealingKey::generate().unwrap().to_text().to_string(), |path| {
            Ok(SealingKey::load(path)?.key_id().into())
        }),
        ("token", Token::generate("a", [1; 32]).unwrap().reveal().to_string(), |path| {
            Ok(berth_text::read_file(path)?.parse::<Token>()?.reveal().to_string())
        }),
        ("id.pub", SSH_KEY.repeat(2), |path| shown(berth_text::ssh::public_keys(&berth_text::read_file(path)?))),
        ("credentials", "[default]\naws_access_key_id = a\naws_secret_access_key = b\n".into(), |path| {
            Ok((berth_backup::Credentials::parse(&fs::read(path)?)? == berth_backup::Credentials::parse(b"a:b")?)
                .to_string())
        }),
        ("backup.key", format!("{digits}\n"), |path| shown(berth_backup::Key::parse(&fs::read(path)?))),
        ("keyring", "[client.berth]\n\tkey = AQAAAAAAAAAAABAAAAECAwQFBgcICQoLDA0ODw==\n".into(), |path| {
            shown(berth_rbd::parse_key(&berth_text::read_file(path)?, "berth"))
        }),
        ("SHA256SUMS", format!("{digits}  größe.img\nMD5(b)= {digits:.32}\n"), |path| {
            shown(checksums::List::parse(&fs::read(path)?))
        }),
        ("vm.ovf", include_str!("../../../../lib/interchange/tests/samples/vmware.ovf").into(), |path| {
            shown(package::describe(&fs::read(path)?, &Choices::default()))
        }),
        ("vm.xml", include_str!("../../../../lib/interchange/tests/samples/domain.xml").into(), |path| {
            shown(package::describe(&fs::read(path)?, &Choices::default()))
        }),
        ("web.vmx", include_str!("../../../../lib/interchange/tests/samples/web.vmx").into(), |path| {
            shown(package::describe(&fs::read(path)?, &Choices::default()))
        }),
        ("disk.vmdk", "# Disk DescriptorFile\nversion=1\nRW 1 ZERO\nRW 2 FLAT \"größe\" 0\n".into(), |path| {
            let descriptor = vmdk::Descriptor::read(&Content::of_file(fs::File::open(path)?)?)?;
            Ok(format!("{} {descriptor:?}", vmdk::is_descriptor(&fs::read(path)?)))
        }),
        ("index", index::sign(&berth_model::update::ChannelIndex::default(), &signing_key).unwrap(), update_index),
    ]
}

#[test]
fn every_kind_of_file_is_read_however_it_was_saved() {
    let (dir, mut faults) = (tempfile::tempdir().unwrap(), Vec::new());
    for (name, text, read) in kinds(dir.path()) {
        let read_saved = |bytes: &[u8]| {
            berth_pki::write_private(&dir.path().join(name), bytes).unwrap();
            read(&dir.path().join(name)).map_err(|error| error.to_string())
        };
        let found: Vec<_> = ways_of_saving(&text).into_iter().map(|(way, bytes)| (way, read_saved(&bytes))).collect();
        let plain = read_saved(text.as_bytes());
        let wrong = found.iter().filter(|(_, meaning)| plain.is_err() || *meaning != plain);
        faults.extend(wrong.map(|(way, meaning)| format!("{name} with {way}: {meaning:?}")));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
