//! Identifies who is charged for the broker resources that a call uses.

use super::rule::HolderClass;
use danube_catalog::security::Principal;
use danube_core::NamespaceName;
use danube_keys::TokenClaims;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// A *holder*: the identity, such as a principal or a network, that has its own share of each
/// broker-wide limit.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Holder {
    /// All tokens and connections of one principal.
    Principal(Principal),
    /// One namespace. It is charged for its catalog entries, and for work whose caller is not
    /// known.
    Namespace(NamespaceName),
    /// The callers from one network, on a broker that requires no token.
    Network(IpAddr),
    /// The callers from one network that have not presented a valid token.
    Unauthenticated(IpAddr),
    /// Probes, cluster administration and the brokers' own work. Only these can use the reserved
    /// part of a pool.
    Operator,
}

impl Holder {
    /// Returns the holder of an admitted call. `claims` is `None` if the broker requires no token,
    /// and `address` is `None` for a call from inside the process.
    pub fn admitted(claims: Option<&TokenClaims>, address: Option<IpAddr>) -> Holder {
        match (claims, address) {
            (Some(claims), _) => Holder::Principal(claims.principal.clone()),
            (None, Some(address)) => Holder::Network(network(address)),
            (None, None) => Holder::Operator,
        }
    }

    /// Returns the holder of a caller that has not presented a token yet.
    pub fn unidentified(address: IpAddr, is_token_required: bool) -> Holder {
        if is_token_required {
            Holder::Unauthenticated(network(address))
        } else {
            Holder::Network(network(address))
        }
    }

    pub(super) fn class(&self) -> HolderClass {
        match self {
            Holder::Principal(_) | Holder::Namespace(_) | Holder::Network(_) => HolderClass::Tenant,
            Holder::Unauthenticated(_) => HolderClass::Unauthenticated,
            Holder::Operator => HolderClass::Operator,
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Principal(principal) => write!(f, "`{principal}`"),
            Holder::Namespace(name) => write!(f, "namespace `{name}`"),
            Holder::Network(network) => write!(f, "the client at {network}"),
            Holder::Unauthenticated(network) => {
                write!(f, "the unauthenticated client at {network}")
            }
            Holder::Operator => f.write_str("the cluster's administration"),
        }
    }
}

/// Returns the IPv4 address itself, or the /64 prefix of an IPv6 address, because one IPv6 host can
/// use a whole such network.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_grouped_by_network() {
        let of = |text: &str| Holder::unidentified(text.parse().unwrap(), true);
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_ne!(of("10.0.0.2"), of("10.0.0.1"));
    }
}
