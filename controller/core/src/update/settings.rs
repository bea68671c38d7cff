//! Admission of the settings for updates.

use berth_model::Millis;
use berth_model::update::UpdateSpec;

use crate::error::Error;

const MAX_ADDRESS_BYTES: usize = 1000;
/// The leader sends the update file to all hosts of a batch at once.
const MAX_BATCH_SIZE: u32 = 100;
const MIN_TIMEOUT: Millis = Millis::seconds(60);
const MAX_TIMEOUT: Millis = Millis::seconds(7 * 86_400);

/// The settings that a request names; not validated. See [`UpdateSpec`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SettingsChange {
    pub source: Option<String>,
    pub key: Option<String>,
    /// That of the controller's system image, if it runs one.
    pub default_key: String,
    pub proxy: Option<String>,
    pub channel: Option<String>,
    pub is_automatic: Option<bool>,
    pub window: Option<String>,
    pub batch_size: Option<u32>,
    pub machine_timeout: Option<Millis>,
    pub renews_vms: Option<bool>,
}

impl SettingsChange {
    pub(crate) fn applied_to(&self, before: &UpdateSpec) -> Result<UpdateSpec, Error> {
        self.merge(before).and_then(check).map_err(|problem| Error::invalid("BE-1160", problem))
    }

    fn merge(&self, before: &UpdateSpec) -> Result<UpdateSpec, String> {
        let text = |new: &Option<String>, old: &str| new.as_deref().unwrap_or(old).trim().to_owned();
        let key = text(&self.key, &before.key).to_lowercase();
        Ok(UpdateSpec {
            source: text(&self.source, &before.source),
            key: if key.is_empty() { self.default_key.clone() } else { key },
            proxy: text(&self.proxy, &before.proxy),
            channel: self.channel.as_deref().map_or(Ok(before.channel), str::parse)?,
            is_automatic: self.is_automatic.unwrap_or(before.is_automatic),
            window: match self.window.as_deref().map(str::trim) {
                None => before.window.clone(),
                // That is how the settings show it.
                Some(text) if text.is_empty() || text.eq_ignore_ascii_case("any time") => None,
                Some(window) => Some(window.parse()?),
            },
            batch_size: self.batch_size.unwrap_or(before.batch_size),
            machine_timeout: self.machine_timeout.unwrap_or(before.machine_timeout),
            renews_vms: self.renews_vms.unwrap_or(before.renews_vms),
        })
    }
}

fn check(spec: UpdateSpec) -> Result<UpdateSpec, String> {
    for (field, address) in [("source", &spec.source), ("proxy", &spec.proxy)] {
        if address.len() > MAX_ADDRESS_BYTES || address.contains(char::is_control) {
            return Err(format!("the {field} has a control character, or more than {MAX_ADDRESS_BYTES} bytes"));
        }
        if !address.starts_with('/') && address.contains(['@', '?']) {
            return Err(format!("the {field} must have no password and no query: all who read the settings see it"));
        }
    }
    let has_source = !spec.source.is_empty();
    if has_source && !["/", "http://", "https://"].iter().any(|start| spec.source.to_lowercase().starts_with(start)) {
        return Err("the source must be an http or https URL, or an absolute path on the controllers".into());
    }
    let is_key = spec.key.len() == 64 && spec.key.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !is_key && (has_source || !spec.key.is_empty()) {
        return Err(
            "a source needs the key of its publisher: the 64 hexadecimal digits that './x publish' prints".into()
        );
    }
    if spec.is_automatic && !has_source {
        return Err("automatic updates need a source".into());
    }
    if spec.batch_size > MAX_BATCH_SIZE {
        return Err(format!("a batch has at most {MAX_BATCH_SIZE} hosts"));
    }
    if !(MIN_TIMEOUT..=MAX_TIMEOUT).contains(&spec.machine_timeout) {
        return Err("the timeout of a machine must be from 1 minute to 7 days".into());
    }
    Ok(spec)
}
