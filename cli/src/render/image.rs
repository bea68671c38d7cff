//! Images as text.

use berth_view::ImageView;

use super::table::{Cell, Table, Tone};
use super::{Style, fields, indented, job, section, text_or_dash, time_with_age};
use crate::duration::format_age;
use std::fmt::Write as _;

pub(crate) fn list(images: &[ImageView], style: Style) -> String {
    if images.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "SIZE", "SHA256", "HOSTS", "AGE", "PROJECT"]);
    if images.iter().all(|image| image.owner().is_none()) {
        table.hide_column(5);
    }
    for image in images {
        let hosts: Vec<_> = image
            .status
            .copies
            .iter()
            .map(|copy| match &copy.refused {
                None => copy.host.clone(),
                Some(_) => format!("{} (rejected)", copy.host),
            })
            .collect();
        let (size, state) = match image.status.import.as_ref().filter(|job| !job.has_succeeded()) {
            Some(job) if !image.spec.sha256.is_empty() => {
                let (state, tone) =
                    if job.is_running() { ("refreshing", Tone::Waiting) } else { ("refresh failed", Tone::Bad) };
                (
                    image.spec.virtual_size.to_string(),
                    Cell::toned(format!("{} ({state})", text_or_dash(&hosts.join(", "))), tone),
                )
            }
            Some(job) if job.is_running() => ("-".into(), Cell::toned("(importing)", Tone::Waiting)),
            Some(_) => ("-".into(), Cell::toned("(import failed)", Tone::Bad)),
            None => (image.spec.virtual_size.to_string(), Cell::plain(text_or_dash(&hosts.join(", ")))),
        };
        table.add_row([
            Cell::plain(&image.metadata.name),
            Cell::plain(size),
            Cell::plain(text_or_dash(&super::short_digest(&image.spec.sha256))),
            state,
            Cell::plain(format_age(style.now.since(image.metadata.created_at))),
            Cell::plain(image.owner().unwrap_or("-")),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn show(image: &ImageView, style: Style) -> String {
    let ImageView { metadata, spec, status, .. } = image;
    let import = status.import.as_ref().map_or_default(|job| section("Import", &job::details(job, style)));
    let mut lines = vec![("Name", metadata.name.clone()), ("Uid", metadata.uid.clone())];
    lines.extend(image.owner().map(|project| ("Project", project.to_owned())));
    if spec.sha256.is_empty() {
        return fields(&lines) + &import;
    }
    lines.extend([
        ("Sha256", spec.sha256.clone()),
        ("Size", spec.virtual_size.to_string()),
        ("Created", time_with_age(metadata.created_at, style)),
        ("Revision", metadata.revision.to_string()),
    ]);
    let mut text = fields(&lines) + &import;
    if status.copies.is_empty() {
        text.push_str("\nNo host has reported this file yet; copy it to the image directory of a host, with its SHA-256 digest as file name\n");
        return text;
    }
    let mut table = Table::new(["HOST", "STATE"]);
    for copy in &status.copies {
        let state = match &copy.refused {
            None => Cell::toned("verified", Tone::Good),
            Some(reason) => Cell::toned(format!("rejected: {reason}"), Tone::Bad),
        };
        table.add_row([Cell::plain(&copy.host), state]);
    }
    let _ = write!(text, "\nCopies\n{}", indented(&table.render(style.colour)));
    text
}
