//! Flags for the tokens of an OIDC issuer.

use std::path::PathBuf;

use clap::Args;

/// Flags for the tokens of an OIDC issuer.
#[derive(Args, Clone, Debug)]
pub(crate) struct OidcFlags<const LAZY: bool = true> {
    /// Accept the tokens of this OIDC issuer. In a pod, "kubernetes" selects the issuer of its cluster. An issuer
    /// with several names needs all of them, separated by commas.
    #[arg(long, value_name = "URL")]
    pub(super) oidc_issuer: Option<String>,

    /// Audience that these tokens must have, such as "revgate".
    #[arg(long, value_name = "NAME")]
    pub(super) oidc_audience: Option<String>,

    /// PEM file with the CA certificates that verify the issuer's certificate. Default: the CAs of the system.
    #[arg(long, value_name = "FILE")]
    pub(super) oidc_ca_file: Option<PathBuf>,

    /// File with a token with which the member asks the issuer for its keys.
    #[arg(long, value_name = "FILE")]
    pub(super) oidc_token_file: Option<PathBuf>,

    /// File with the keys of the issuer, as a JSON Web Key Set. The member then never calls the issuer.
    #[arg(long, value_name = "FILE")]
    pub(super) oidc_jwks_file: Option<PathBuf>,
}
