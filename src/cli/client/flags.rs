//! Options for the connection to a member, and their fallbacks from the environment.

use std::{
    env,
    ffi::{OsStr, OsString},
    path::PathBuf,
    time::Duration,
};

use clap::{Args, ValueHint};

use super::{
    advice::{Adviser, without_password},
    certificates::{CertificateFiles, Certificates},
    endpoint::MemberUrl,
    error::ClientError,
    password::read_password,
};
use crate::{
    base::{
        config::FollowConfig,
        input::{lowercase_scheme, parse_duration, text::without_line_break},
        proto::etcdserverpb::AuthenticateRequest,
        shell,
    },
    server::flags::urls,
};

/// Heading of these options in the help text.
const HEADING: &str = "Connection";

/// URL of the member if neither the option nor a variable is set.
const ENDPOINT_DEFAULT: &str = "http://127.0.0.1:2379";

/// Options that select the member and the user. An option that is not set on the command line or with its variable
/// comes from the variable of etcdctl.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ClientFlags<const LAZY: bool = true> {
    /// http(s) URL, or several URLs separated by commas. If a member does not answer, the next one is
    /// used. The default is http://127.0.0.1:2379.
    #[arg(long, visible_alias = "endpoints", env = "REVGATE_ENDPOINT", value_name = "URL", help_heading = HEADING)]
    pub(in crate::cli) endpoint: Option<String>,

    /// User to log in as: NAME:PASSWORD, or NAME with --password. A missing password is read from the terminal.
    #[arg(long, env = "REVGATE_USER", value_name = "NAME[:PASSWORD]", hide_env_values = true, help_heading = HEADING)]
    user: Option<String>,

    /// Password of the user.
    #[arg(
        long,
        env = "REVGATE_PASSWORD",
        value_name = "PASSWORD",
        hide_env_values = true,
        help_heading = HEADING
    )]
    password: Option<String>,

    /// File with a token, such as that of a service account. It is read again for each request.
    #[arg(
        long, env = "REVGATE_TOKEN_FILE", value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = HEADING
    )]
    token_file: Option<OsString>,

    /// PEM file with the CA certificates that verify the member's certificate, for https. The default is the CAs of
    /// the system.
    #[arg(long, env = "REVGATE_CACERT", value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = HEADING)]
    cacert: Option<OsString>,

    /// PEM file with a client certificate, for https. New connections use a renewed one.
    #[arg(long, env = "REVGATE_CERT", value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = HEADING)]
    cert: Option<OsString>,

    /// PEM file with the private key of the client certificate.
    #[arg(long, env = "REVGATE_KEY", value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = HEADING)]
    key: Option<OsString>,

    /// Timeout for the connection and the beginning of the response, and for each further chunk of it.
    #[arg(
        long,
        env = "REVGATE_COMMAND_TIMEOUT",
        value_name = "DURATION",
        default_value = "60s",
        value_parser = parse_duration,
        help_heading = HEADING
    )]
    pub(in crate::cli) command_timeout: Duration,
}

impl ClientFlags {
    /// Returns the URLs of the members, in the order in which they are tried.
    pub(in crate::cli) fn endpoints(&self) -> Vec<String> {
        let endpoints = first_set(&self.endpoint, "ETCDCTL_ENDPOINTS");
        let endpoints = first_set(&endpoints, "REVGATE_ENDPOINTS");
        let endpoints = endpoints.unwrap_or_else(|| ENDPOINT_DEFAULT.to_owned());
        let scheme = if self.cacert().is_some() { "https" } else { "http" };
        let with_scheme = |endpoint: &str| match endpoint.trim().trim_end_matches('/') {
            url if url.contains("://") => lowercase_scheme(url),
            // Without a scheme, the port could be 80 or 2379, so the text stays invalid.
            host if !host.contains(':') => host.to_owned(),
            authority => format!("{scheme}://{authority}"),
        };
        endpoints.split(',').map(with_scheme).collect()
    }

    /// Returns the writer of commands that use these options too.
    pub(in crate::cli) fn adviser(&self) -> Adviser {
        let options = [
            ("--endpoint", "REVGATE_ENDPOINT", self.endpoint.as_deref().map(OsStr::new)),
            ("--user", "REVGATE_USER", self.user.as_deref().map(OsStr::new)),
            ("--token-file", "REVGATE_TOKEN_FILE", self.token_file.as_deref()),
            ("--cacert", "REVGATE_CACERT", self.cacert.as_deref()),
            ("--cert", "REVGATE_CERT", self.cert.as_deref()),
            ("--key", "REVGATE_KEY", self.key.as_deref()),
        ];
        let repeated = options.into_iter().filter_map(|(flag, variable, value)| {
            let value = value.filter(|value| env::var_os(variable).as_deref() != Some(*value))?;
            let value = if flag == "--user" { without_password(value.to_str()?).as_ref() } else { value };
            Some(format!(" {}", shell::option(flag, value)))
        });
        Adviser { options: repeated.collect() }
    }

    pub(super) fn urls(&self) -> Result<Vec<MemberUrl>, ClientError> {
        self.endpoints().iter().map(|url| MemberUrl::parse(url).map_err(ClientError::Flags)).collect()
    }

    /// Loads the certificates. Returns `None` if the members use http.
    pub(super) fn tls(&self) -> Result<Option<Certificates>, ClientError> {
        let endpoints = self.endpoints();
        let https = endpoints.iter().filter(|endpoint| endpoint.starts_with("https://")).count();
        if https == 0 {
            return Ok(None);
        }
        if https < endpoints.len() {
            return Err(ClientError::Flags("--endpoint mixes http and https: use one of them for all members".into()));
        }
        Certificates::load(CertificateFiles { ca: self.cacert(), identity: self.identity()? }).map(Some)
    }

    /// Returns the settings for calls to an etcd over gRPC.
    pub(in crate::cli) fn to_follow_config(&self) -> Result<FollowConfig, ClientError> {
        if self.token_file().is_some() {
            return Err(ClientError::Flags("--token-file does not work for etcd: use --user".into()));
        }
        let endpoints = urls::source_urls(&self.endpoints().join(",")).map_err(ClientError::Flags)?;
        let is_tls = endpoints.iter().any(|url| url.starts_with("https://"));
        let (ca, identity) = if is_tls { (self.cacert(), self.identity()?) } else { (None, None) };
        let login = self.login()?.map(|AuthenticateRequest { name, password }| (name, password));
        Ok(FollowConfig { endpoints, is_read_only: true, ca, identity, login })
    }

    /// Returns the files of the client certificate and of its key.
    fn identity(&self) -> Result<Option<(PathBuf, PathBuf)>, ClientError> {
        match (first_set(&self.cert, "ETCDCTL_CERT"), first_set(&self.key, "ETCDCTL_KEY")) {
            (Some(_), None) => Err(ClientError::Flags("--cert needs --key with its private key".into())),
            (None, Some(_)) => Err(ClientError::Flags("--key needs --cert with its certificate".into())),
            (cert, key) => Ok(cert.map(PathBuf::from).zip(key.map(PathBuf::from))),
        }
    }

    pub(super) fn token_file(&self) -> Option<PathBuf> {
        self.token_file.as_ref().filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    fn cacert(&self) -> Option<PathBuf> {
        first_set(&self.cacert, "ETCDCTL_CACERT").map(PathBuf::from)
    }

    /// Returns flags that contain the password, so that the clients of several members ask for it only once.
    pub(in crate::cli) fn with_password(&self) -> Result<ClientFlags, ClientError> {
        let Some(AuthenticateRequest { name, password }) = self.login()? else { return Ok(self.clone()) };
        let is_missing = first_set(&self.password, "ETCDCTL_PASSWORD").is_none();
        let user = is_missing.then(|| format!("{name}:{password}")).or_else(|| self.user.clone());
        Ok(ClientFlags { user, ..self.clone() })
    }

    /// Returns the user to log in as. Asks for a missing password on a terminal.
    pub(super) fn login(&self) -> Result<Option<AuthenticateRequest>, ClientError> {
        let Some(user) = first_set(&self.user, "ETCDCTL_USER") else {
            let has_password = self.password.as_ref().is_some_and(|password| !password.is_empty());
            let problem = || ClientError::Flags("--password needs --user".into());
            return if has_password { Err(problem()) } else { Ok(None) };
        };
        if self.token_file().is_some() {
            return Err(ClientError::Flags(
                "--user and --token-file are both set, here or in the environment: remove one".into(),
            ));
        }
        let password = first_set(&self.password, "ETCDCTL_PASSWORD");
        let (name, password) = match (user.split_once(':'), password) {
            (Some((name, password)), None) => (name.to_owned(), password.to_owned()),
            (None, Some(password)) => (user, password),
            (Some(_), Some(_)) => {
                return Err(ClientError::Flags("--user and --password both contain a password".into()));
            }
            (None, None) => {
                let asked = read_password(&format!("Password of {user}: ")).map_err(ClientError::Flags)?;
                let missing = || ClientError::Flags("--user has no password: add :PASSWORD or --password".into());
                (user, asked.ok_or_else(missing)?)
            }
        };
        Ok(Some(AuthenticateRequest {
            name: without_line_break(&name).into(),
            password: without_line_break(&password).into(),
        }))
    }
}

/// Returns the value of an option or, if the option is not set, of etcdctl's variable. Empty values count as not set.
fn first_set<T: Clone + AsRef<OsStr> + From<String>>(option: &Option<T>, variable: &str) -> Option<T> {
    let is_set = |value: &T| !value.as_ref().is_empty();
    option.clone().filter(is_set).or_else(|| env::var(variable).ok().map(T::from).filter(is_set))
}
