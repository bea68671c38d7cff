//! Converts errors to gRPC statuses. No other module does this.

use berth_control::{Error, ErrorKind};
use berth_oidc::IdTokenError;
use berth_pki::{Identity, Role, TokenError};
use berth_proto::ConvertError;
use berth_proto::status::{CODE_KEY, HINT_KEY, to_status};
use http::{HeaderValue, Response};
use tonic::{Code, Status};

use crate::oidc_login::LoginError;

/// Converts an error of berth-control. Its context is only logged.
pub(super) fn status(error: Error) -> Status {
    if let Some(context) = &error.context {
        tracing::error!(code = error.code, "{}: {context}", error.message);
    }
    let code = match error.kind {
        ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::AlreadyExists => Code::AlreadyExists,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::Conflict => Code::Aborted,
        ErrorKind::Precondition => Code::FailedPrecondition,
        ErrorKind::Denied => Code::PermissionDenied,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::Unknown => Code::Unknown,
        ErrorKind::OutOfRange => Code::OutOfRange,
        ErrorKind::Exhausted => Code::ResourceExhausted,
        ErrorKind::Internal => Code::Internal,
    };
    to_status(code, error.code, error.message, error.hint.as_deref())
}

/// Status for an internal error; `context` is only logged.
pub(super) fn internal(message: &str, context: &impl std::fmt::Display) -> Status {
    let mut error = Error::new(ErrorKind::Internal, "BE-9001", message);
    error.context = Some(context.to_string());
    status(error)
}

/// Status for a message that cannot be converted to the model.
pub(super) fn malformed(error: &ConvertError) -> Status {
    to_status(Code::InvalidArgument, "BE-1007", error.to_string(), None)
}

/// Status for a required field that is missing.
pub(super) fn missing(field: &str) -> Status {
    to_status(Code::InvalidArgument, "BE-1012", format!("{field} is missing"), None)
}

/// A call to a host failed, and the client may try again.
pub(super) fn host_unavailable(host: &berth_model::Name, status: &Status) -> Status {
    let message = format!("host {host} is not ready: {}", status.message());
    to_status(Code::Unavailable, "BE-6005", message, Some("try again; 'berth host show' shows the state of the host"))
}

pub(super) fn no_certificate() -> Status {
    to_status(
        Code::Unauthenticated,
        "BE-4001",
        "the request has neither a client certificate nor a token",
        Some("get a certificate with 'berth login' and a token from an administrator"),
    )
}

/// Status for a login without a configured identity provider.
pub(super) fn no_provider() -> Status {
    let message = "this controller has no identity provider configured";
    to_status(
        Code::FailedPrecondition,
        "BE-5060",
        message,
        Some("ask an administrator to create a token for you with 'berth account invite NAME'"),
    )
}

/// Status for an ID token that is rejected or cannot be checked.
pub(super) fn login_failed(login_error: &LoginError) -> Status {
    match login_error {
        // Another attempt, or another controller, may have the keys.
        LoginError::TokenRejected(IdTokenError::NoKeys(_)) | LoginError::Provider(_) => to_status(
            Code::Unavailable,
            "BE-5061",
            login_error.to_string(),
            Some("check that the controllers can reach the identity provider"),
        ),
        // Another attempt would fail in the same way.
        LoginError::MissingAccountClaim(_)
        | LoginError::UnverifiedAddress
        | LoginError::TokenRejected(
            IdTokenError::WrongIssuer | IdTokenError::WrongAudience | IdTokenError::UnsupportedAlgorithm,
        ) => {
            let hint =
                "ask an administrator to compare the settings of single sign-on with those of the identity provider";
            to_status(Code::Unauthenticated, "BE-4010", login_error.to_string(), Some(hint))
        }
        LoginError::CodeRejected(_) | LoginError::OtherAttempt | LoginError::EarlierLogin => {
            to_status(Code::Unauthenticated, "BE-4010", login_error.to_string(), Some("log in again"))
        }
        LoginError::TokenRejected(_) => to_status(
            Code::Unauthenticated,
            "BE-4010",
            login_error.to_string(),
            Some("log in again: 'berth login --sso'"),
        ),
    }
}

/// Status for a user of the identity provider who has no account.
pub(super) fn no_account(name: &str) -> Status {
    let message = format!("the identity provider calls you {name:?}, but the cluster has no account with this name");
    let hint = if name.parse::<berth_model::Name>().is_ok() {
        "ask an administrator to create it: 'berth account create NAME --role ROLE'"
    } else {
        "no account can have this name: ask an administrator to set login.claim to a claim with valid account names"
    };
    to_status(Code::PermissionDenied, "BE-4010", message, Some(hint))
}

/// Status for an attempt to renew a certificate from single sign-on.
pub(super) fn login_not_renewed() -> Status {
    let message = "certificates from single sign-on cannot be renewed";
    to_status(Code::PermissionDenied, "BE-4010", message, Some("log in again: 'berth login --sso'"))
}

/// Status for a token that cannot be parsed.
pub(super) fn invalid_token(login_error: &TokenError) -> Status {
    to_status(
        Code::Unauthenticated,
        "BE-4006",
        login_error.to_string(),
        Some("use the complete token, exactly as it was printed"),
    )
}

/// Status for an attempt to create a token with a token.
pub(super) fn certificate_required() -> Status {
    let message = "a token cannot be used to create another token; a client certificate is required";
    to_status(Code::PermissionDenied, "BE-4003", message, Some("get a certificate with 'berth login'"))
}

/// Status for a browser whose session or API token is no longer valid.
pub(super) fn session_ended() -> Status {
    to_status(Code::Unauthenticated, "BE-4011", "the session has ended or expired", Some("log in again"))
}

/// Status for a request from a page that is not the console of this cluster.
pub(super) fn foreign_origin() -> Status {
    let hint = "if this is a name of the cluster, such as that of a proxy, add it to api_names in controller.toml";
    to_status(Code::PermissionDenied, "BE-4012", "the request comes from a page of another origin", Some(hint))
}

pub(super) fn console_disabled() -> Status {
    let hint = "remove `enabled = false` from [web] in controller.toml, or use another controller";
    to_status(Code::FailedPrecondition, "BE-4013", "this controller serves no web console", Some(hint))
}

/// Status for a token with which several controllers, accounts or hosts of one name could join.
pub(super) fn one_member_per_token() -> Status {
    let message = "a token is for one member, unless it is for hosts without a given name";
    to_status(Code::InvalidArgument, "BE-1056", message, Some("leave out the name, or the number of hosts"))
}

pub(super) fn role_not_allowed(peer: &Identity, roles: &[Role]) -> Status {
    let required: Vec<_> = roles.iter().map(|role| role.as_str()).collect();
    let message = format!(
        "the certificate of {} {:?} does not permit this request, which requires the role {}",
        peer.role().as_str(),
        peer.name(),
        required.join(" or ")
    );
    to_status(Code::PermissionDenied, "BE-4003", message, Some("use a certificate with this role"))
}

/// The gRPC library rejects messages that are too large without an error code: this adds it.
pub(super) fn add_size_limit_code<B>(mut response: Response<B>) -> Response<B> {
    let headers = response.headers_mut();
    let out_of_range = headers.get("grpc-status").is_some_and(|status| status == "11");
    if out_of_range && !headers.contains_key(CODE_KEY) {
        headers.insert(CODE_KEY, HeaderValue::from_static("BE-1009"));
        headers.insert(HINT_KEY, HeaderValue::from_static("send less in one request; user data is limited to 1 MiB"));
    }
    response
}

#[cfg(test)]
mod tests;
