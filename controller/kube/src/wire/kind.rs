//! What a request asks for, in words from a fixed list, so that clients cannot create any number of metrics.

use http::{Method, Uri};

use super::request::{self, Path};
use crate::resource::{Resource, SUBRESOURCES_GROUP, Subresource};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestKind {
    /// As in a Role, or `other`.
    pub verb: &'static str,
    /// Its plural. Empty for discovery, schemas, health checks and all that is not served.
    pub resource: &'static str,
    /// Only those of KubeVirt.
    pub subresource: &'static str,
}

impl RequestKind {
    pub fn of(method: &Method, uri: &Uri) -> Self {
        let segments: Vec<_> = uri.path().split('/').filter(|segment| !segment.is_empty()).collect();
        let (group, rest) = match &segments[..] {
            ["api", _, rest @ ..] => ("", rest),
            ["apis", group, _, rest @ ..] => (*group, rest),
            _ => ("", &[][..]),
        };
        let other = Self { verb: "other", resource: "", subresource: "" };
        let Ok(path) = Path::parse(rest) else { return other };
        if let Some(found) = Subresource::find(&path.plural, path.subresource()).filter(|_| group == SUBRESOURCES_GROUP)
        {
            return Self { verb: found.verb, resource: found.of.plural(), subresource: found.name };
        }
        let Some(resource) = Resource::find(group, &path.plural) else { return other };
        let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let is_watch = query.any(|(name, value)| name == "watch" && request::is_true(&value));
        Self { verb: path.verb(method, is_watch).unwrap_or(other.verb), resource: resource.plural(), ..other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_has_no_word_of_the_client() {
        for (line, expected) in [
            ("GET /api/v1/namespaces/a/secrets?watch=1", "watch secrets "),
            ("DELETE /apis/kubevirt.io/v1/namespaces/a/virtualmachines/b", "delete virtualmachines "),
            (
                "PUT /apis/subresources.kubevirt.io/v1/namespaces/a/virtualmachines/b/stop",
                "update virtualmachines stop",
            ),
            ("INVENTED /api/v1/nodes", "other nodes "),
            ("GET /api/v1/invented", "other  "),
        ] {
            let (method, uri) = line.split_once(' ').unwrap();
            let RequestKind { verb, resource, subresource } =
                RequestKind::of(&method.parse().unwrap(), &uri.parse().unwrap());
            assert_eq!(format!("{verb} {resource} {subresource}"), expected);
        }
    }
}
