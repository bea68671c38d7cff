//! `berth backup inspect` and `extract`, which read a pool directly and write nothing to it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use berth_backup::{
    BackupError, BackupId, Control, Credentials, HttpSettings, Key, Location, Repository, SavedState, SuspectChunks,
};
use berth_model::secret::Secret;
use serde_json::json;

use crate::args::Output;
use crate::args::backup::{Extract, Store};
use crate::commands::now;
use crate::commands::snapshot::export::{check_target, create_partial, persist};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::printer::Printer;
use crate::render::backup::StoredView;
use crate::render::{self, Style};

enum Content {
    Disk(BackupId),
    State(SavedState),
}

pub(super) async fn inspect(output: Output, printer: &mut Printer, store: &Store) -> Result<(), Failure> {
    let repository = open(store)?;
    let items: Vec<_> = on_thread(move || list(&repository)).await?.into_iter().map(|(view, _)| view).collect();
    let style = Style { colour: printer.uses_colour(), now: now() };
    printer.print_data(&render::output(output, &json!({ "items": items }), || render::backup::stored(&items, style))?)
}

pub(super) async fn extract(output: Output, printer: &mut Printer, args: Extract) -> Result<(), Failure> {
    let Extract { store, name, file: path, volume, force } = args;
    check_target(&path, force)?;
    let (repository, cancel) = (open(&store)?, Arc::new(AtomicBool::new(false)));
    let (lister, is_cancelled) = (repository.clone(), Arc::clone(&cancel));
    let content = choose(on_thread(move || list(&lister)).await?, &name, volume.as_deref())?;
    let format = if matches!(content, Content::Disk(_)) { "raw" } else { "cluster backup" };
    let partial = Arc::new(create_partial(&path)?);
    let file = Arc::clone(&partial);
    let writing = on_thread(move || match content {
        Content::Disk(id) => {
            repository.extract(id, file.as_file(), Control { cancel: &is_cancelled, progress: &|_, _| () })
        }
        Content::State(state) => {
            repository.extract_state(&state, file.as_file()).and_then(|()| check_state(file.path()))
        }
    });
    tokio::pin!(writing);
    tokio::select! {
        result = &mut writing => result?,
        _ = tokio::signal::ctrl_c() => {
            cancel.store(true, Ordering::Relaxed);
            drop(writing.await);
            return Err(Failure::new(ExitStatus::Interrupted, "interrupted; no file was written"));
        }
    }
    persist(Arc::into_inner(partial).expect("the thread has ended"), &path, force)?;
    let file = path.display().to_string();
    printer.print_data(&render::output(output, &json!({ "file": file, "format": format }), || {
        format!("wrote {file}: {format}\n")
    })?)
}

fn check_state(path: &Path) -> Result<(), BackupError> {
    let reader = std::fs::File::open(path).and_then(berth_frame::backup::Reader::open);
    let read = reader.and_then(|mut reader| std::io::copy(&mut reader, &mut std::io::sink()));
    read.map(drop).map_err(|error| BackupError::Damaged(error.to_string()))
}

/// The library blocks, and has a runtime of its own for HTTP.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(failed)?.map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::failed(error.to_string()).code("BE-6040")
}

fn open(Store { location, key_file, s3_keys, region, s3_ca }: &Store) -> Result<Repository, Failure> {
    let read = |path: &Path| {
        crate::input::read_limited(path, Secret::MAX_SIZE.0)
            .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))
    };
    let location = match (location.contains("://"), s3_keys) {
        (false, None) => Location::Directory(location.into()),
        (true, Some(keys)) => Location::S3 {
            url: location.clone(),
            region: region.clone().unwrap_or_default(),
            credentials: Credentials::parse(&read(keys)?)
                .map_err(|error| failed(format!("{}: {error}", keys.display())))?,
            http: HttpSettings { ca_files: s3_ca.iter().cloned().collect(), ..HttpSettings::default() },
        },
        (true, None) => return Err(Failure::usage("a bucket needs --s3-keys")),
        (false, Some(_)) => return Err(Failure::usage("--s3-keys needs the URL of a bucket, with https://")),
    };
    let no_key = |path: &Path| {
        failed(format!("{} is not 64 hexadecimal digits", path.display()))
            .hint("give the key with which the pool was created")
    };
    let key = key_file.as_deref().map(|path| Key::parse(&read(path)?).map_err(|_| no_key(path))).transpose()?;
    Ok(Repository::read_only(location, SuspectChunks::default()).with_key(key))
}

/// Every disk and every state, oldest first.
fn list(repository: &Repository) -> Result<Vec<(StoredView, Content)>, BackupError> {
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let (listed, next) = repository.list(after)?;
        found.extend(repository.read(&listed.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), false)?);
        after = next;
        if after.is_none() {
            break;
        }
    }
    let mut disks = BTreeMap::new();
    for description in found.iter().filter_map(|disk| disk.description.as_ref()) {
        for (label, id) in &description.disks {
            let view = StoredView {
                project: description.project.to_string(),
                name: description.name.to_string(),
                volume: label.clone(),
                created_at: description.created_at.to_string(),
                id: id.backup.to_string(),
                size_bytes: None,
                damage: Some("its manifest is missing".into()),
            };
            disks.insert(*id, view);
        }
    }
    for disk in found {
        let view = disks.entry(disk.id).or_insert_with(|| StoredView {
            name: disk.id.bare_name(),
            volume: disk.id.series.to_string(),
            created_at: disk.written_at.to_string(),
            id: disk.id.backup.to_string(),
            ..StoredView::default()
        });
        (view.size_bytes, view.damage) = (disk.size.map(|size| size.0), disk.damage);
    }
    let mut all: Vec<_> = disks.into_iter().map(|(id, view)| (view, Content::Disk(id))).collect();
    for state in repository.states()? {
        let view = StoredView {
            name: format!("state-{}", state.series),
            created_at: state.saved_at.to_string(),
            id: format!("state-{}", state.saved_at.as_millis()),
            ..StoredView::default()
        };
        all.push((view, Content::State(state)));
    }
    all.sort_by(|(one, _), (other, _)| one.created_at.cmp(&other.created_at));
    Ok(all)
}

fn choose(mut all: Vec<(StoredView, Content)>, name: &str, volume: Option<&str>) -> Result<Content, Failure> {
    all.retain(|(view, _)| (view.name == name || view.id == name) && volume.is_none_or(|volume| view.volume == volume));
    if all.len() > 1 {
        let failure = Failure::usage(format!("{name:?} names several disks or states"))
            .hint("add --volume, or give an ID instead of the name");
        return Err(all
            .iter()
            .map(|(view, _)| format!("{}: {} {:?}", view.id, view.created_at, view.volume))
            .fold(failure, Failure::note));
    }
    all.pop().map(|(_, content)| content).ok_or_else(|| {
        let volume = volume.map_or_default(|volume| format!(" with a disk {volume:?}"));
        Failure::failed(format!("the pool has no backup {name:?}{volume}"))
            .code("BE-2002")
            .hint("'berth backup inspect' shows the existing ones")
    })
}
