//! Settings for following etcd. No error contains a password.
//!
//! The certificate files are not read here: after the move, a member must start even if they are gone.

use super::{FlagError, invalid};
use crate::{
    base::{config::FollowConfig, input::text::without_line_break},
    server::flags::{
        follow::{FollowFlags, HIDDEN_PASSWORD},
        urls,
    },
};

/// Returns the settings, or `None` if the member does not follow.
pub(super) fn follow(flags: &FollowFlags) -> Result<Option<FollowConfig>, FlagError> {
    let files = [
        ("follow-cacert", flags.follow_cacert.is_some()),
        ("follow-cert", flags.follow_cert.is_some()),
        ("follow-key", flags.follow_key.is_some()),
    ];
    let given_file = first_given(files);
    let Some(urls) = &flags.follow else {
        let others = [
            ("follow-read-only", flags.follow_read_only),
            ("follow-user", flags.follow_user.is_some()),
            ("follow-password", flags.follow_password.is_some()),
        ];
        return given_file
            .or(first_given(others))
            .map_or(Ok(None), |flag| invalid(flag, "has no effect without --follow"));
    };
    let endpoints = urls::source_urls(urls).or_else(|problem| invalid("follow", problem))?;
    if let Some(flag) = given_file.filter(|_| endpoints.iter().any(|url| url.starts_with("http://"))) {
        return invalid(flag, "has no effect with http: use https in --follow");
    }
    let identity = match (&flags.follow_cert, &flags.follow_key) {
        (Some(_), None) => return invalid("follow-cert", "needs --follow-key with its private key"),
        (None, Some(_)) => return invalid("follow-key", "needs --follow-cert with its certificate"),
        (cert, key) => cert.clone().zip(key.clone()),
    };
    let (is_read_only, ca) = (flags.follow_read_only, flags.follow_cacert.clone());
    Ok(Some(FollowConfig { endpoints, is_read_only, ca, identity, login: login(flags)? }))
}

fn first_given(flags: [(&'static str, bool); 3]) -> Option<&'static str> {
    flags.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag))
}

fn login(flags: &FollowFlags) -> Result<Option<(String, String)>, FlagError> {
    let password = flags.follow_password.as_deref();
    let Some(user) = flags.follow_user.as_deref() else {
        return password.map_or(Ok(None), |_| invalid("follow-password", "needs --follow-user"));
    };
    let (flag, name, password) = match (user.split_once(':'), password) {
        (Some(_), Some(_)) => return invalid("follow-user", "contains a password, and so does --follow-password"),
        (Some((name, password)), None) => ("follow-user", name, password),
        (None, password) => ("follow-password", user, password.unwrap_or_default()),
    };
    let [name, password] = [name, password].map(without_line_break);
    match (name, password) {
        ("", _) => invalid("follow-user", "has no name: expected NAME or NAME:PASSWORD"),
        (_, "") => invalid("follow-user", "has no password: add :PASSWORD, or set --follow-password"),
        (_, HIDDEN_PASSWORD) => invalid(flag, "`config print` has hidden the password: set the real one"),
        _ => Ok(Some((name.to_owned(), password.to_owned()))),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::config_of, *};

    fn follow_of(line: &str) -> Result<Option<FollowConfig>, String> {
        config_of(&Vec::from_iter(line.split_whitespace())).map(|settings| settings.follow)
    }

    #[test]
    fn reads_endpoints_certificates_and_the_user() {
        assert_eq!(follow_of(""), Ok(None));
        let expected = FollowConfig {
            endpoints: vec!["https://a:1".into(), "https://[::1]:2".into()],
            is_read_only: true,
            ca: Some("ca".into()),
            identity: Some(("cert".into(), "key".into())),
            login: Some(("root".into(), "a:b".into())),
        };
        let common = "--follow HTTPS://a:1/,https://[::1]:2,https://a:1, --follow-read-only --follow-cacert ca \
                      --follow-cert cert --follow-key key";
        for login in ["--follow-user root:a:b", "--follow-user root --follow-password a:b"] {
            assert_eq!(follow_of(&format!("{common} {login}")), Ok(Some(expected.clone())), "{login}");
        }
    }

    #[test]
    fn refuses_invalid_combinations_without_showing_the_password() {
        for (line, expected) in [
            ("--follow-read-only", "--follow-read-only: has no effect without --follow"),
            ("--follow-key k", "--follow-key: has no effect without --follow"),
            ("--follow-user root:sesame", "--follow-user: has no effect without --follow"),
            ("--follow a:1", "--follow: a:1: expected a URL"),
            ("--follow unix://a:1", "--follow: unix://a:1: expected a URL"),
            ("--follow http://a", "--follow: http://a: expected a URL with a port"),
            ("--follow http://a:1,https://b:1", "--follow: the URLs mix http and https"),
            ("--follow http://root:sesame@a:1", "--follow: a URL must not contain a user"),
            ("--follow root:sesame,/@a:1", "--follow: a URL must not contain a user"),
            ("--follow http://a:1 --follow-cacert c", "--follow-cacert: has no effect with http"),
            ("--follow https://a:1 --follow-cert c", "--follow-cert: needs --follow-key"),
            ("--follow https://a:1 --follow-key k", "--follow-key: needs --follow-cert"),
            ("--follow http://a:1 --follow-user root", "--follow-user: has no password"),
            ("--follow http://a:1 --follow-user root:", "--follow-user: has no password"),
            ("--follow http://a:1 --follow-user :sesame", "--follow-user: has no name"),
            ("--follow http://a:1 --follow-password sesame", "--follow-password: needs --follow-user"),
            ("--follow http://a:1 --follow-user a:sesame --follow-password sesame", "--follow-user: contains a"),
            ("--follow http://a:1 --follow-user a --follow-password (hidden)", "--follow-password: `config print`"),
        ] {
            let error = follow_of(line).expect_err(line);
            assert!(error.starts_with(expected) && !error.contains("sesame"), "{line}: {error}");
        }
    }
}
