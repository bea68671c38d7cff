//! Reads the index and the update files of a source, which is a web server or a directory.
//!
//! It follows no redirect, so it contacts no address that the operator has not configured.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use berth_http::{Client, Response};
use berth_model::update::{ChannelIndex, UpdateFile, UpdateSpec};
use berth_update::index;
use bytes::Bytes;
use tokio::fs::{self, File};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// A rollout stands still while its index is read.
const INDEX_TIMEOUT: Duration = Duration::from_secs(20);
/// Below the size of a gRPC message.
const PART_BYTES: usize = 512 << 10;

pub(crate) async fn read_index(spec: &UpdateSpec) -> Result<ChannelIndex> {
    let mut bytes = Vec::new();
    let reading =
        tokio::time::timeout(INDEX_TIMEOUT, copy(spec, index::FILE_NAME, index::MAX_BYTES as u64, &mut bytes));
    reading.await.ok().with_context(|| format!("{} does not answer in time", spec.source))??;
    index::verify(&bytes, &spec.key)
}

/// Returns the path of a verified copy in `cache`, which keeps only one file. Calls must not overlap.
pub(crate) async fn fetch(spec: &UpdateSpec, file: &UpdateFile, cache: &Path) -> Result<PathBuf> {
    let (incomplete, path) = (cache.join("incomplete"), cache.join(&file.sha256));
    if path.exists() {
        return Ok(path);
    }
    if cache.exists() {
        fs::remove_dir_all(cache).await?;
    }
    fs::create_dir_all(cache).await.with_context(|| format!("cannot create {}", cache.display()))?;
    let space = nix::sys::statvfs::statvfs(cache)?;
    // The log is on the same disk, and this machine will receive and unpack the file too.
    let (free, needed) = (space.blocks_available() * space.fragment_size(), 3 * file.size);
    ensure!(free >= needed, "the leader needs {} MiB of free space in {}", needed >> 20, cache.display());
    let mut output = File::create(&incomplete).await?;
    copy(spec, &file.name, file.size, &mut output).await?;
    output.sync_all().await?;
    let written = incomplete.clone();
    let digest = tokio::task::spawn_blocking(move || berth_update::file::file_digest(&written)).await??;
    ensure!(digest == file.sha256, "{} is incomplete or was altered: its digest is not that in the index", file.name);
    fs::rename(incomplete, &path).await?;
    Ok(path)
}

async fn copy(spec: &UpdateSpec, name: &str, limit: u64, to: &mut (impl AsyncWrite + Unpin)) -> Result<()> {
    let address = format!("{}/{name}", spec.source.trim_end_matches('/'));
    let copying = async {
        let (mut reader, mut size) = (Reader::open(&address, &spec.proxy).await?, 0);
        while let Some(part) = reader.next_part().await? {
            size += part.len() as u64;
            ensure!(size <= limit, "it has more than {limit} bytes");
            to.write_all(&part).await?;
        }
        Ok(to.flush().await?)
    };
    copying.await.with_context(|| format!("the leader cannot fetch {address}"))
}

enum Reader {
    File(File),
    Web(Box<Response>),
}

impl Reader {
    async fn open(address: &str, proxy: &str) -> Result<Self> {
        if address.starts_with('/') {
            ensure!(fs::metadata(address).await?.is_file(), "it is not a file");
            return Ok(Self::File(File::open(address).await?));
        }
        let client =
            Client::through((!proxy.is_empty()).then(|| proxy.to_owned()), "/etc/ssl/certs on the controllers");
        let response = client.send(http::Method::GET, &address.parse()?, http::HeaderMap::new(), Bytes::new()).await?;
        ensure!(!response.status().is_redirection(), "the server redirects; set the final address as the source");
        ensure!(response.status().is_success(), "the server answers {}", response.status());
        Ok(Self::Web(Box::new(response)))
    }

    async fn next_part(&mut self) -> Result<Option<Bytes>> {
        match self {
            Self::File(file) => Ok(read_part(file).await?.map(Bytes::from)),
            Self::Web(response) => Ok(response.chunk().await?),
        }
    }
}

/// None at the end of the file.
pub(crate) async fn read_part(file: &mut File) -> std::io::Result<Option<Vec<u8>>> {
    let mut part = Vec::with_capacity(PART_BYTES);
    Ok((file.read_buf(&mut part).await? > 0).then_some(part))
}

#[cfg(test)]
mod tests {
    use berth_http::testing::{Server, respond};

    use super::*;

    #[tokio::test]
    async fn only_the_file_in_the_index_is_kept() {
        let server = Server::start(|request, stream| match request.target.split('/').nth(1).unwrap() {
            "moved" => respond(stream, 302, &["Location: /good/file"], b""),
            content => respond(stream, 200, &[], content.as_bytes()),
        });
        let dir = tempfile::tempdir().unwrap();
        let (original, cache) = (dir.path().join("file"), dir.path().join("cache"));
        std::fs::write(&original, "good").unwrap();
        let sha256 = berth_update::file::file_digest(&original).unwrap();
        let file = UpdateFile { name: "file".into(), size: 4, sha256 };
        let spec = |path| UpdateSpec { source: format!("{}/{path}/", server.url), ..UpdateSpec::default() };
        for (path, reason) in [("evil", "was altered"), ("longer", "more than 4 bytes"), ("moved", "redirects")] {
            let error = format!("{:#}", fetch(&spec(path), &file, &cache).await.unwrap_err());
            assert!(error.contains(reason), "{error}");
        }
        assert_eq!(std::fs::read(fetch(&spec("good"), &file, &cache).await.unwrap()).unwrap(), b"good");
    }
}
