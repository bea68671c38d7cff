//! `berth vm cd`.

use berth_proto::v1;
use berth_view::VmView;
use berth_view::spec::GuestSettings;

use super::super::{Session, WriteOptions, migration, require_field};
use super::get;
use super::update::request_update;
use crate::args::cd::{CdVerb, Drive};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait;

pub(in crate::commands) async fn run(mut session: Session<'_>, verb: CdVerb) -> Result<ExitStatus, Failure> {
    let (Drive { vm: name, number }, image) = match verb {
        CdVerb::Insert { drive, image } => (drive, image),
        CdVerb::Eject(drive) => (drive, String::new()),
    };
    migration::require_support(&mut session).await?;
    let vm = get(&mut session, name.clone()).await?;
    let mut media = vm.spec.guest.media;
    let Some(drive) = media.get_mut(usize::from(number) - 1) else {
        return Err(Failure::failed(format!("VM {name} has no CD drive {number}"))
            .code("BE-1045")
            .hint("give it drives with 'berth vm update --cd IMAGE --restart'"));
    };
    drive.clone_from(&image);
    let project = session.global.project.clone();
    // All drives are written, so the others must still have the CDs that were read.
    let WriteOptions { write, request_kind } = WriteOptions::new(
        None,
        Some(vm.metadata.uid),
        Some(vm.metadata.revision),
        wait::check_command(&project, &name),
    );
    let guest = Some((&GuestSettings { media, ..GuestSettings::default() }).into());
    let spec = Some(v1::VmSpec { guest, ..v1::VmSpec::default() });
    let request = v1::UpdateVmRequest { write: Some(write), project, name, spec, fields: vec!["guest.media".into()] };
    let vm = VmView::from(require_field(request_update(&mut session, &request_kind, request).await?.vm, "VM")?);
    let content = if image.is_empty() { "be empty".to_owned() } else { format!("have {image}") };
    session.print(&vm, |_| format!("CD drive {number} of {} will {content}\n", vm.metadata.name))?;
    Ok(ExitStatus::Ok)
}
