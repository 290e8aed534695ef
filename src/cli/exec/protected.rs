//! Environment variables that a key may set only with `--env-allow`.
//!
//! These variables select the code that a program loads, or the hosts and certificates that it trusts. Without this
//! list, the permission to write a key would include the permission to run code on every machine that reads the folder.

/// Beginnings of protected names.
const PREFIXES: &str = "LD_ DYLD_ _RLD BASH_ MALLOC_ GLIBC_ GCONV_ OPENSSL_ PYTHON PERL5 PERLIO LUA_INIT LUA_PATH \
    LUA_CPATH GIT_CONFIG GIT_SSH GIT_SSL_ NPM_CONFIG_ DOTNET_STARTUP_ CORECLR_ COMPLUS_ XDG_ SUDO_ REVGATE_ ETCDCTL_";

/// Protected names, by the programs that read them.
const PROTECTED_NAMES: [&str; 6] = [
    // Shells
    "PATH HOME SHELL ENV IFS CDPATH FPATH ZDOTDIR SHELLOPTS BASHOPTS GLOBIGNORE PS0 PS1 PS2 PS4 PROMPT_COMMAND",
    // C library and loaders
    "LIBPATH SHLIB_PATH LOCPATH NLSPATH TMPDIR TZDIR HOSTALIASES LOCALDOMAIN RES_OPTIONS RESOLV_HOST_CONF TERMINFO \
     TERMINFO_DIRS TERMCAP GTK_MODULES GTK_PATH GIO_EXTRA_MODULES QT_PLUGIN_PATH",
    // Interpreters
    "NODE_OPTIONS NODE_PATH PERLLIB RUBYOPT RUBYLIB GEM_HOME GEM_PATH BUNDLE_GEMFILE CLASSPATH JAVA_HOME JAVA_OPTS \
     JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS PHPRC PHP_INI_SCAN_DIR TCLLIBPATH R_PROFILE R_PROFILE_USER \
     R_LIBS ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS ERL_LIBS DOTNET_ROOT DOTNET_ADDITIONAL_DEPS AWKPATH AWKLIBPATH",
    // Tools that start other programs
    "EDITOR VISUAL PAGER MANPAGER BROWSER LESSOPEN LESSCLOSE SSH_ASKPASS SSH_AUTH_SOCK RSYNC_RSH TAR_OPTIONS MAKEFLAGS \
     MAKEFILES GOFLAGS RUSTC_WRAPPER KUBECONFIG",
    // Git
    "GIT_DIR GIT_EXEC_PATH GIT_ASKPASS GIT_EDITOR GIT_PAGER GIT_EXTERNAL_DIFF GIT_PROXY_COMMAND GIT_TEMPLATE_DIR",
    // Proxies and certificates
    "HTTP_PROXY HTTPS_PROXY ALL_PROXY SSL_CERT_FILE SSL_CERT_DIR SSLKEYLOGFILE CURL_HOME CURL_CA_BUNDLE WGETRC \
     REQUESTS_CA_BUNDLE NODE_EXTRA_CA_CERTS NODE_TLS_REJECT_UNAUTHORIZED KRB5_CONFIG",
];

/// Returns true if a variable is protected. The name is in upper case.
pub(super) fn is_protected(name: &str) -> bool {
    PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
        || PROTECTED_NAMES.iter().flat_map(|names| names.split(' ')).any(|protected| protected == name)
}

#[cfg(test)]
mod tests {
    use super::is_protected;

    #[test]
    fn protects_only_variables_that_load_code_or_grant_trust() {
        for name in ["PATH", "LD_PRELOAD", "DYLD_LIBRARY_PATH", "BASH_ENV", "NODE_OPTIONS", "PYTHONPATH", "PERL5OPT"] {
            assert!(is_protected(name), "{name}");
        }
        for name in ["DB_PATH", "PATH_PREFIX", "LDAP_URL", "NODE_ENV", "GIT_URL", "PORT"] {
            assert!(!is_protected(name), "{name}");
        }
    }
}
