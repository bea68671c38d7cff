//! Which pages may call a controller, and what the console's page may load.
//!
//! The page of one controller may call the others, so that it goes on when its own is lost.

use http::header::{self, HOST, ORIGIN};
use http::{HeaderValue, Request, Response};

use crate::grpc::ServiceContext;

/// The origin of `host:port` as a browser writes it; `None` if it has characters that do not belong in a header.
fn origin_of(address: &str) -> Option<String> {
    let is_plain = address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte));
    let address = address.strip_suffix(":443").unwrap_or(address).to_ascii_lowercase();
    (is_plain && !address.is_empty()).then(|| format!("https://{address}"))
}

/// Origins of the shared names, of this controller, and of the others.
pub(in crate::grpc) fn of_cluster(context: &ServiceContext) -> Vec<String> {
    let mut members: Vec<_> = context.raft_handle.status().members.into_iter().map(|status| status.member).collect();
    members.sort_by_key(|member| member.id != context.own_member.id);
    let addresses = context.shared_addresses.iter().chain(members.iter().map(|member| &member.api_addr));
    let mut origins = Vec::new();
    for origin in addresses.filter_map(|address| origin_of(address)) {
        if !origins.contains(&origin) {
            origins.push(origin);
        }
    }
    origins
}

/// Where a request comes from.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// The page of this controller, or a program that is no browser.
    Own,
    /// The page of another controller, with its origin.
    Sibling(HeaderValue),
    Foreign,
}

pub(super) fn check<B>(request: &Request<B>, cluster: impl FnOnce() -> Vec<String>) -> Caller {
    let Some(origin) = request.headers().get(ORIGIN) else { return Caller::Own };
    let host = request.uri().authority().map(http::uri::Authority::as_str);
    let host = host.or_else(|| request.headers().get(HOST)?.to_str().ok());
    if host.and_then(origin_of).is_some_and(|own| own == *origin) {
        Caller::Own
    } else if cluster().iter().any(|known| known == origin) {
        Caller::Sibling(origin.clone())
    } else {
        Caller::Foreign
    }
}

impl Caller {
    /// Lets the page of another controller send calls and read the response.
    pub(super) fn allow<B>(self, mut response: Response<B>) -> Response<B> {
        let Self::Sibling(origin) = self else { return response };
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        for (name, value) in [
            (header::ACCESS_CONTROL_ALLOW_METHODS, "POST"),
            (
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                "authorization, content-type, grpc-timeout, x-grpc-web, x-user-agent",
            ),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, "*"),
            (header::ACCESS_CONTROL_MAX_AGE, "600"),
            (header::VARY, "origin"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// The content security policy. Its grammar has no IPv6 addresses, so such controllers cannot be named in it.
pub(super) fn policy(cluster: &[String]) -> HeaderValue {
    let hosts = cluster.iter().filter_map(|origin| origin.strip_prefix("https://")).filter(|host| !host.contains('['));
    let others: String = hosts.flat_map(|host| [" https://", host, " wss://", host]).collect();
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: blob:; font-src 'self'; \
         connect-src 'self'{others}; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    );
    HeaderValue::try_from(policy).expect("origins consist of printable characters")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_origins_of_the_cluster_may_call() {
        let from = |origin: &str| {
            let request = Request::post("/").header(HOST, "C1.example.com:443").header(ORIGIN, origin).body(());
            check(&request.unwrap(), || vec!["https://10.0.0.2:7440".to_owned()])
        };
        assert_eq!(from("https://c1.example.com"), Caller::Own);
        assert!(matches!(from("https://10.0.0.2:7440"), Caller::Sibling(_)));
        for foreign in
            ["null", "", "http://c1.example.com", "https://c1.example.com:8443", "https://10.0.0.2:7440.example.org"]
        {
            assert_eq!(from(foreign), Caller::Foreign, "{foreign}");
        }
    }

    #[test]
    fn address_of_a_member_cannot_widen_the_policy() {
        assert_eq!(origin_of("c1:7440; script-src *"), None);
        assert_eq!(origin_of("*:7440"), None);
        let policy = policy(&["https://[2001:db8::1]:7440".into(), "https://c2:7440".into()]);
        assert!(policy.to_str().unwrap().contains("connect-src 'self' https://c2:7440 wss://c2:7440;"));
    }
}
