//! Shorthands for requests.

use berth_proto::v1;
use berth_view::MetaView;

use super::WriteOptions;
use crate::args::common::ObjectArgs;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;

/// Sends a request with a method of a service.
macro_rules! send {
    ($session:expr, $kind:expr, $service:path, $method:ident, $request:expr) => {
        $session
            .client
            .call($kind, $request, |channel, request| async move { $service(channel).$method(request).await })
            .await
    };
}
pub(super) use send;

/// The views of all objects of a list. Returns from the function on a failure.
macro_rules! list_all {
    ($session:expr, $service:path, $method:ident, $request:ident { $($field:ident),* }, pages of $items:ident as $view:ty) => {{
        let mut request = v1::$request { consistency: $session.consistency(), $($field,)* ..Default::default() };
        let (mut views, kind) = (Vec::new(), $crate::client::RequestKind::Read);
        loop {
            let page = $crate::commands::request::send!($session, &kind, $service, $method, request.clone())?;
            views.extend(page.$items.into_iter().map(<$view>::from));
            if page.next_page_token.is_empty() {
                break views;
            }
            request.page_token = page.next_page_token;
        }
    }};
    ($session:expr, $service:path, $method:ident, $request:ident { $($field:ident),* }, $items:ident as $view:ty) => {{
        let request = v1::$request { consistency: $session.consistency(), $($field,)* };
        let kind = $crate::client::RequestKind::Read;
        let answer = $crate::commands::request::send!($session, &kind, $service, $method, request)?;
        answer.$items.into_iter().map(<$view>::from).collect::<Vec<_>>()
    }};
}
pub(super) use list_all;

/// The answer, or none if the object or its project does not exist.
pub(super) fn none_if_not_found<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(failure) if matches!(failure.code_text(), Some("BE-2002" | "BE-2050")) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// For details that a command can do without: none if they do not exist, the user may not read them, or the controller is
/// too old to know them.
pub(super) fn none_if_rejected<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(failure) if matches!(failure.status(), ExitStatus::Failed | ExitStatus::Denied) => Ok(None),
        answer => answer.map(Some),
    }
}

/// A change without preconditions. `check` is the command that shows whether it was executed.
pub(super) fn plain_write(request_id: Option<&str>, check: String) -> (Option<v1::Write>, RequestKind) {
    let WriteOptions { write, request_kind } = WriteOptions::new(request_id, None, None, check);
    (Some(write), request_kind)
}

/// A change of an existing object.
pub(super) fn object_write(object: &ObjectArgs, check: String) -> (Option<v1::Write>, RequestKind) {
    let ObjectArgs { name: _, expected_uid, expected_revision, request_id } = object;
    let WriteOptions { write, request_kind } =
        WriteOptions::new(request_id.as_deref(), expected_uid.clone(), *expected_revision, check);
    (Some(write), request_kind)
}

/// A change that replaces a spec which was read as `current`, and so must not undo a change made since then. With a given
/// request ID, only the UID is checked, because a repetition reads another revision and has to send the same request.
pub(super) fn replacing_write(
    object: &ObjectArgs,
    current: &MetaView,
    check: String,
) -> (Option<v1::Write>, RequestKind) {
    let ObjectArgs { name: _, expected_uid, expected_revision, request_id } = object;
    let uid = expected_uid.clone().unwrap_or_else(|| current.uid.clone());
    let revision = expected_revision.or_else(|| request_id.is_none().then_some(current.revision));
    let WriteOptions { write, request_kind } = WriteOptions::new(request_id.as_deref(), Some(uid), revision, check);
    (Some(write), request_kind)
}

/// A command line for a hint.
pub(super) fn command_in(project: &str, arguments: &str) -> String {
    if project == "default" { format!("berth {arguments}") } else { format!("berth --project {project} {arguments}") }
}

/// A secret as `PROJECT/NAME`, for objects that belong to no project.
pub(super) fn qualified_secret(project: &str, secret: String) -> String {
    if secret.contains('/') { secret } else { format!("{project}/{secret}") }
}

/// The same for an optional secret, where an empty name means none.
pub(super) fn qualify_secret(project: &str, secret: &mut Option<String>) {
    *secret = secret.take().filter(|name| !name.is_empty()).map(|name| qualified_secret(project, name));
}

/// Whether a change that was built on what had been read is built again, because the object has changed since. The status of a
/// running VM does that at any time.
pub(super) fn is_built_again<T>(answer: &Result<T, Failure>, attempts: &mut u32) -> bool {
    const MAX_ATTEMPTS: u32 = 10;
    *attempts += 1;
    *attempts < MAX_ATTEMPTS && answer.as_ref().is_err_and(|failure| failure.code_text() == Some("BE-2003"))
}
