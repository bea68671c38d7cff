//! The creation of all VMs, in turns with the controllers and hosts of another release.

use std::path::{Path, PathBuf};

use anyhow::Result;
use futures::future::try_join_all;

use super::{Args, Creation, Scale, fresh};
use crate::cluster::{Keys, own_programs};
use crate::fleet::Fleet;
use crate::report::{Better, Report, Series};

pub(super) async fn compare(args: &Args, other: &Path, dir: &Path, keys: &Keys) -> Result<()> {
    let (mut report, mut rounds) = (Report::of("scale", args.json), Vec::new());
    let create_with = async |programs: PathBuf| {
        report.progress(format_args!("the programs in {}", programs.display()));
        let dir = fresh(&dir.join("round"))?;
        let mut scale = Scale::start(args, programs, &dir, keys).await?;
        let fleets = scale.join(&dir, 1).await?;
        let creation = scale.create(&Vec::from_iter(&fleets)).await?;
        try_join_all(fleets.into_iter().map(Fleet::stop)).await?;
        scale.cluster.discard().await.map(|()| creation)
    };
    for _ in 0..args.rounds {
        rounds.push((create_with(own_programs()?).await?, create_with(other.to_owned()).await?));
    }
    let ratios =
        |value: fn(&Creation) -> f64| rounds.iter().map(|(own, other)| value(own) / value(other)).collect::<Series>();
    for (name, ratios, better) in [
        ("vms_per_s_vs_other", ratios(|creation| creation.vms_per_s), Better::Higher),
        ("leader_peak_rss_vs_other", ratios(|creation| creation.leader_peak_bytes), Better::Lower),
    ] {
        report.progress(format_args!("{name}: {ratios}"));
        report.metric(name, ratios.median(), "ratio", better);
    }
    std::fs::remove_dir_all(dir)?;
    report.print()
}
