//! `./x image NAME`: builds a guest image from Debian packages, once for each version of its recipe and packages.
//!
//! A recipe is a directory in `images/`: `recipe.toml` names the packages, `build.sh` makes a disk from them. The key
//! of an image is the SHA-256 of the recipe's files and the exact versions of its packages. So checkouts with the same
//! recipe share an image, and a changed script or a security update makes a new one. A lock makes simultaneous builds
//! of an image wait for each other.

pub(crate) mod apt;
mod check;
pub(crate) mod conda;
#[cfg(test)]
mod tiny_seed_tests;

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{appliance, checkout};
use apt::Archive;

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct Args {
    /// Name of the recipe, a directory in images/: tiny, debian, kube-node, metal or probe; or appliance, the system image
    /// for hosts and controllers
    name: String,
    /// Print only the path of the disk
    #[arg(long, conflicts_with = "json")]
    print_path: bool,
    /// Print name, path, SHA-256 and virtual size as one line of JSON
    #[arg(long)]
    json: bool,
    /// Boot the image with plain QEMU and run the checks of its recipe
    #[arg(long)]
    check: bool,
    /// Update the package lists first, to use newer packages
    #[arg(long)]
    refresh: bool,
    #[command(flatten)]
    appliance: appliance::Args,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Image {
    /// Name of the recipe.
    pub(crate) name: String,
    /// Path of the qcow2 file.
    pub(crate) path: PathBuf,
    /// SHA-256 of the file, lower-case hexadecimal.
    pub(crate) sha256: String,
    /// Size of the disk as the guest sees it, in bytes.
    pub(crate) virtual_size: u64,
    /// Packages that it was made from, each as `name version`.
    pub(crate) packages: Vec<String>,
}

impl Image {
    /// One line of JSON with what another program needs to use the image, so without the packages.
    pub(crate) fn to_json(&self) -> String {
        let Self { name, path, sha256, virtual_size, packages: _ } = self;
        serde_json::json!({ "name": name, "path": path, "sha256": sha256, "virtual_size": virtual_size }).to_string()
    }
}

/// Contents of `recipe.toml`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Recipe {
    /// Code name of the Debian release.
    release: String,
    /// Meta package of the kernel; the versioned package that it depends on is used as well.
    kernel: Option<String>,
    /// Packages that the build unpacks or installs, depending on `install`.
    packages: Vec<String>,
    /// Whether to install the packages with all their dependencies. Otherwise they are only downloaded, and the
    /// build uses their files.
    #[serde(default)]
    install: bool,
    /// Packages of conda-forge as `NAME=VERSION`, which the build finds in `$CONDA`.
    #[serde(default)]
    conda: Vec<String>,

    /// Whether the build adds the archives of [`CONTAINER_IMAGES`], which it finds in `$CONTAINER_IMAGES`.
    #[serde(default)]
    takes_container_images: bool,
    /// Typical time of a build in seconds, shown when it starts.
    build_takes_s: u64,
    /// What `--check` expects of a boot.
    check: Option<check::BootCheck>,
}

/// Environment variable that names a directory with archives of container images, as `docker save` writes them.
const CONTAINER_IMAGES: &str = "BERTH_CONTAINER_IMAGES";
/// Names another version of Kubernetes for the recipes that have it.
const KUBERNETES: &str = "BERTH_KUBERNETES";

/// What a build uses besides its recipe.
struct Inputs {
    /// From Debian, each as `name version`.
    packages: Vec<String>,

    container_images: Vec<PathBuf>,
}

/// Paths relative to `images/`, with the contents.
type Files = Vec<(String, Vec<u8>)>;

pub(crate) fn run(args: &Args) -> Result<()> {
    if args.name == "appliance" {
        return appliance::run(&args.appliance);
    }
    let image = ensure(&args.name, args.refresh)?;
    if args.check {
        check(&args.name)?;
    }
    if args.json {
        println!("{}", image.to_json());
    } else if args.print_path {
        println!("{}", image.path.display());
    } else {
        println!("name          {}", image.name);
        println!("path          {}", image.path.display());
        println!("sha256        {}", image.sha256);
        println!("virtual size  {} MiB", image.virtual_size / (1024 * 1024));
    }
    Ok(())
}

/// Boots the image and runs the checks of its recipe.
///
/// # Errors
/// When a check fails, or the recipe has none.
pub(crate) fn check(name: &str) -> Result<()> {
    let image = ensure(name, false)?;
    let (recipe, _) = read_recipe(name)?;
    let expected = recipe
        .check
        .with_context(|| format!("images/{name}/recipe.toml has no [check] section, so there is nothing to check"))?;
    check::boot(&image, &expected)
}

/// Returns the image, and builds it if there is none for the current recipe and packages.
///
/// # Errors
/// When the recipe is unknown, the mirror cannot be reached and no earlier package list exists, or the build fails.
pub(crate) fn ensure(name: &str, refresh: bool) -> Result<Image> {
    ensure_with_kubernetes(name, refresh, std::env::var(KUBERNETES).ok().as_deref())
}

/// `kubernetes` replaces the version in the recipe.
pub(crate) fn ensure_with_kubernetes(name: &str, refresh: bool, kubernetes: Option<&str>) -> Result<Image> {
    let (mut recipe, mut files) = read_recipe(name)?;
    for package in recipe.conda.iter_mut().filter(|package| package.starts_with("kubernetes-")) {
        if let Some(((program, _), version)) = package.split_once('=').zip(kubernetes) {
            *package = format!("{program}={version}");
            files.push(("package".to_owned(), package.clone().into()));
        }
    }
    let container_images = std::env::var_os(CONTAINER_IMAGES).map(PathBuf::from);
    let container_images = container_images.filter(|_| recipe.takes_container_images);
    let container_images = container_images.as_deref().map(archives_in).transpose()?.unwrap_or_default();
    for archive in &container_images {
        files.push(("container image".to_owned(), file_sha256(archive)?.into()));
    }
    let cache = checkout::cache()?;
    let images = cache.join("images");
    fs::create_dir_all(&images).with_context(|| format!("cannot create {}", images.display()))?;
    let _lock = lock(&images.join(format!("{name}.lock")), name)?;

    let archive = Archive::open(&cache.join("apt").join(&recipe.release), &recipe.release)?;
    archive.refresh(refresh)?;
    let packages = archive.resolve(recipe.kernel.as_deref(), &recipe.packages, recipe.install)?;
    let key = key(&files, &packages);
    let dir = images.join(format!("{name}-{}", &key[..16]));
    if let Some(image) = read_finished(&dir)? {
        return Ok(image);
    }
    build(name, &recipe, &archive, Inputs { packages, container_images }, &images, &dir)
}

/// The files `*.tar` of a directory, sorted.
fn archives_in(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::canonicalize(dir).and_then(fs::read_dir);
    let entries = entries.with_context(|| format!("cannot read {}, which {CONTAINER_IMAGES} names", dir.display()))?;
    let mut archives = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    archives.retain(|path| path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("tar")));
    if archives.is_empty() {
        bail!("{}, which {CONTAINER_IMAGES} names, has no file *.tar", dir.display());
    }
    archives.sort();
    Ok(archives)
}

fn recipes() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(checkout::root().join("images"))? {
        let path = entry?.path();
        if path.join("recipe.toml").is_file() {
            names.extend(path.file_name().map(|name| name.to_string_lossy().into_owned()));
        }
    }
    names.sort();
    Ok(names)
}

/// Reads the recipe and all files that its image depends on, including the shared functions.
fn read_recipe(name: &str) -> Result<(Recipe, Files)> {
    let dir = checkout::root().join("images");
    let recipes = recipes()?;
    if !recipes.iter().any(|recipe| recipe == name) {
        bail!("unknown recipe {name:?}; images/ has: {}", recipes.join(", "));
    }
    let mut files = Vec::new();
    for part in [name, "lib"] {
        collect(&dir, &dir.join(part), &mut files)?;
    }
    // Documentation does not change the image.
    files.retain(|(path, _)| Path::new(path).extension().is_none_or(|extension| extension != "md"));
    files.sort();
    let text = fs::read_to_string(dir.join(name).join("recipe.toml"))?;
    let recipe = toml::from_str(&text).with_context(|| format!("images/{name}/recipe.toml"))?;
    Ok((recipe, files))
}

fn collect(root: &Path, dir: &Path, files: &mut Files) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            collect(root, &path, files)?;
        } else {
            let name = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
            files.push((name, fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?));
        }
    }
    Ok(())
}

/// SHA-256 over names, lengths and contents of the files, and over the package versions.
pub(crate) fn key(files: &[(String, Vec<u8>)], packages: &[String]) -> String {
    let mut hash = Sha256::new();
    let mut add = |bytes: &[u8]| {
        hash.update((bytes.len() as u64).to_be_bytes());
        hash.update(bytes);
    };
    for (name, content) in files {
        add(name.as_bytes());
        add(content);
    }
    for package in packages {
        add(package.as_bytes());
    }
    hex(&hash.finalize())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Waits for the lock and holds it until the returned file is closed.
pub(crate) fn lock(path: &Path, name: &str) -> Result<File> {
    let file = File::options()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    if file.try_lock().is_err() {
        eprintln!("{name}: waiting for another process that builds it");
        file.lock().with_context(|| format!("cannot lock {}", path.display()))?;
    }
    Ok(file)
}

/// Reads the result of an earlier build. Its description is written last, so it exists only if the build finished.
fn read_finished(dir: &Path) -> Result<Option<Image>> {
    let description = dir.join("image.json");
    if !description.is_file() {
        return Ok(None);
    }
    let text = fs::read_to_string(&description)?;
    let mut image: Image = serde_json::from_str(&text)
        .with_context(|| format!("{} is damaged; remove its directory", description.display()))?;
    // The cache may have been moved since the build.
    image.path = dir.join("disk.qcow2");
    if !image.path.is_file() {
        bail!("{} is missing, but its description exists; remove {}", image.path.display(), dir.display());
    }
    Ok(Some(image))
}

/// Builds in a temporary directory and renames it when it is complete.
fn build(name: &str, recipe: &Recipe, archive: &Archive, inputs: Inputs, images: &Path, dir: &Path) -> Result<Image> {
    let Inputs { packages, container_images } = inputs;
    let started = Instant::now();
    eprintln!("image {name}: building, about {} s", recipe.build_takes_s);
    let scratch = tempfile::Builder::new()
        .prefix(&format!(".{name}-"))
        .tempdir_in(images)
        .context("cannot create a temporary directory")?;
    let (debs, work, out) = (scratch.path().join("packages"), scratch.path().join("work"), scratch.path().join("out"));
    let containers = scratch.path().join("containers");
    for dir in [&debs, &work, &out, &containers] {
        fs::create_dir(dir)?;
    }
    for archive in &container_images {
        std::os::unix::fs::symlink(archive, containers.join(archive.file_name().unwrap_or_default()))?;
    }
    if !recipe.install {
        eprintln!("image {name}: fetching {}", packages.join(", "));
        archive.download(&packages, &debs)?;
    }
    let root = checkout::root();
    let disk = out.join("disk.qcow2");
    let mut command = Command::new("bash");
    command
        .arg(root.join("images").join(name).join("build.sh"))
        .current_dir(&work)
        .env("RECIPE", root.join("images").join(name))
        .env("LIB", root.join("images/lib"))
        .env("PACKAGES", &debs)
        .env("WORK", &work)
        .env("OUT", &disk)
        .env("RELEASE", &recipe.release)
        .env("SOURCES", archive.sources_list())
        .env("INSTALL", recipe.kernel.iter().chain(&recipe.packages).cloned().collect::<Vec<_>>().join(","))
        .env("CONTAINER_IMAGES", &containers)
        .env("LC_ALL", "C.UTF-8");
    if !recipe.conda.is_empty() {
        command.env("CONDA", conda::ensure(&recipe.conda)?);
    }
    run_build(name, &mut command, started)?;

    let image = Image {
        name: name.to_owned(),
        path: dir.join("disk.qcow2"),
        sha256: file_sha256(&disk)?,
        virtual_size: virtual_size(&disk)?,
        packages,
    };
    fs::write(out.join("image.json"), serde_json::to_string_pretty(&image)?)?;
    fs::rename(&out, dir).with_context(|| format!("cannot move the image to {}", dir.display()))?;
    eprintln!("image {name}: built in {:.1} s", started.elapsed().as_secs_f64());
    Ok(image)
}

/// Runs build.sh. Shows its standard output as progress, and its standard error if it fails.
fn run_build(name: &str, command: &mut Command, started: Instant) -> Result<()> {
    let log = tempfile::NamedTempFile::new()?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log.reopen()?)
        .spawn()
        .context("cannot start bash")?;
    let progress = child.stdout.take().expect("standard output is piped");
    for line in BufReader::new(progress).lines() {
        eprintln!("image {name}: [{:5.1} s] {}", started.elapsed().as_secs_f64(), line?);
    }
    let status = child.wait()?;
    if !status.success() {
        let text = fs::read_to_string(log.path()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        bail!(
            "images/{name}/build.sh failed ({status}); its last output:\n{}",
            lines[lines.len().saturating_sub(40)..].join("\n")
        );
    }
    Ok(())
}

fn file_sha256(path: &Path) -> Result<String> {
    let mut file = File::open(path).with_context(|| format!("the build did not create {}", path.display()))?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        let count = file.read(&mut buffer)?;
        if count == 0 {
            return Ok(hex(&hash.finalize()));
        }
        hash.update(&buffer[..count]);
    }
}

fn virtual_size(disk: &Path) -> Result<u64> {
    #[derive(Deserialize)]
    struct Info {
        #[serde(rename = "virtual-size")]
        virtual_size: u64,
    }
    let text = checkout::output(Command::new("qemu-img").args(["info", "--output=json"]).arg(disk))?;
    let info: Info = serde_json::from_str(&text).context("cannot parse the output of qemu-img info")?;
    Ok(info.virtual_size)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(content: &str) -> Files {
        vec![("tiny/build.sh".to_owned(), content.as_bytes().to_vec())]
    }

    #[test]
    fn key_depends_on_scripts_and_package_versions() {
        let packages = ["busybox-static 1.35".to_owned()];
        let base = key(&files("echo"), &packages);
        assert_eq!(base, key(&files("echo"), &packages));
        assert_ne!(base, key(&files("echo x"), &packages));
        assert_ne!(base, key(&files("echo"), &["busybox-static 1.36".to_owned()]));
    }

    #[test]
    fn all_recipes_are_valid() {
        for name in recipes().unwrap() {
            let (recipe, files) = read_recipe(&name).unwrap();
            assert!(!recipe.packages.is_empty(), "{name}");
            assert!(files.iter().any(|(path, _)| path == "lib/disk.sh"), "{name}");
        }
    }

    #[test]
    fn unknown_recipe_error_lists_known_ones() {
        let error = read_recipe("windows").unwrap_err().to_string();
        assert!(error.contains("tiny"), "{error}");
    }

    #[test]
    fn directory_of_container_images_needs_an_archive() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("README"), "").unwrap();
        assert!(archives_in(dir.path()).unwrap_err().to_string().contains("has no file *.tar"));
        fs::write(dir.path().join("csi.tar"), "").unwrap();
        assert_eq!(archives_in(dir.path()).unwrap().len(), 1);
    }

    #[test]
    fn unfinished_build_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("disk.qcow2"), "half").unwrap();
        assert_eq!(read_finished(dir.path()).unwrap(), None);
    }
}
