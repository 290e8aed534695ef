//! Name constraints: the host names, addresses, mailboxes and URIs for which a CA may issue certificates.
//!
//! The path library has such a check too, but it differs from etcd in both directions. It lets a wildcard cover an
//! excluded name, and it refuses every CA that constrains mailboxes.

use std::net::IpAddr;

use x509_parser::prelude::{GeneralName, GeneralSubtree, NameConstraints};

use super::certificate::uri_host;

/// Returns true if the constraints are well formed. Unknown kinds are ignored, unless the extension is critical.
pub(super) fn are_valid(constraints: &NameConstraints<'_>, is_critical: bool) -> bool {
    let mut all = bases(&constraints.permitted_subtrees).chain(bases(&constraints.excluded_subtrees)).peekable();
    let is_suffix = |text: &str| text.is_empty() || is_domain(text.strip_prefix('.').unwrap_or(text));
    all.peek().is_some()
        && all.all(|base| match base {
            GeneralName::DNSName(domain) => is_suffix(domain),
            GeneralName::URI(domain) => is_suffix(domain) && domain.parse::<IpAddr>().is_err(),
            GeneralName::RFC822Name(text) if text.contains('@') => mailbox(text).is_some(),
            GeneralName::RFC822Name(domain) => is_suffix(domain),
            GeneralName::IPAddress(subnet) => {
                let bits = subnet[subnet.len() / 2..].iter().flat_map(|byte| (0..8).map(move |bit| byte << bit < 0x80));
                matches!(subnet.len(), 8 | 32) && bits.is_sorted()
            }
            GeneralName::Invalid(..) => false,
            _ => !is_critical,
        })
}

/// Returns true if the constraints allow a subject alternative name.
pub(super) fn allow(constraints: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    let is_comparable = match name {
        GeneralName::DNSName(domain) => is_domain(domain),
        GeneralName::RFC822Name(text) => mailbox(text).is_some(),
        GeneralName::URI(uri) => uri_host(uri)
            .is_some_and(|host| is_domain(host) && !host.starts_with('[') && host.parse::<IpAddr>().is_err()),
        _ => true,
    };
    let mut permitted = bases(&constraints.permitted_subtrees).filter_map(|base| contains(base, name)).peekable();
    let is_excluded = |base| contains(base, name) == Some(true) || is_covered_by_wildcard(base, name);
    is_comparable
        && (permitted.peek().is_none() || permitted.any(|is_inside| is_inside))
        && !bases(&constraints.excluded_subtrees).any(is_excluded)
}

fn bases<'a>(subtrees: &'a Option<Vec<GeneralSubtree<'a>>>) -> impl Iterator<Item = &'a GeneralName<'a>> {
    subtrees.iter().flatten().map(|subtree| &subtree.base)
}

/// Returns true if the name is inside the subtree `base`, and `None` if they are of different kinds.
fn contains(base: &GeneralName<'_>, name: &GeneralName<'_>) -> Option<bool> {
    Some(match (base, name) {
        (GeneralName::DNSName(base), GeneralName::DNSName(name)) => is_below(name, base),
        (GeneralName::URI(base), GeneralName::URI(uri)) => uri_host(uri).is_some_and(|host| is_below(host, base)),
        (GeneralName::RFC822Name(base), GeneralName::RFC822Name(name)) => {
            mailbox(name).is_some_and(|(user, domain)| match mailbox(base) {
                Some((base_user, base_domain)) => user == base_user && domain.eq_ignore_ascii_case(base_domain),
                None => is_below(domain, base),
            })
        }
        (GeneralName::IPAddress(subnet), GeneralName::IPAddress(address)) => {
            let (network, mask) = subnet.split_at(subnet.len() / 2);
            mask.len() == address.len() && (network.iter().zip(*address).zip(mask)).all(|((a, b), m)| (a ^ b) & m == 0)
        }
        _ => return None,
    })
}

/// Returns true if `name` is a wildcard that matches the host `base`.
fn is_covered_by_wildcard(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    let (GeneralName::DNSName(base), GeneralName::DNSName(name)) = (base, name) else { return false };
    let parent = |domain: &str| domain.split_once('.').map(|(_, parent)| parent.to_ascii_lowercase());
    name.starts_with('*') && parent(name) == parent(base)
}

/// Returns true if `name` is `domain` or one of its subdomains. A domain with a leading dot has only subdomains.
fn is_below(name: &str, domain: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.strip_suffix(&domain.to_ascii_lowercase())
        .is_some_and(|head| domain.is_empty() || domain.starts_with('.') || head.is_empty() || head.ends_with('.'))
}

fn is_domain(text: &str) -> bool {
    text.split('.').all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// Splits a mailbox into its user and its domain. Quoted users are not supported.
fn mailbox(text: &str) -> Option<(&str, &str)> {
    let is_plain =
        |user: &str| is_domain(user) && !user.contains(['"', '\\', '(', ')', ',', ':', ';', '<', '>', '[', ']']);
    text.split_once('@').filter(|(user, domain)| is_plain(user) && is_domain(domain) && !domain.contains('@'))
}
