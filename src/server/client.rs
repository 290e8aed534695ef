//! A client for the program that embeds a member. [`Server::client`](super::Server::client) returns it.
//!
//! The client calls the services directly, without a socket. Permissions, quotas and the limits of a request apply as
//! for other clients. Reads are linearizable. The metrics and the log of requests do not include these calls.

mod error;
mod login;
mod types;
mod watch;

use std::{
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use self::login::Login;
pub use self::{
    error::{Error, ErrorKind},
    types::{Entry, Keys, Listing, Transaction},
    watch::{Event, Watch},
};
use crate::{
    api::Api,
    base::{
        error::ApiError,
        proto::etcdserverpb::{self as pb, response_op::Response},
        task::pool::run_blocking,
    },
    service::{Caller, Count, NameFilter, RangeRead, read_error},
};

/// Number of entries that a range reads from the store at a time.
const CHUNK_KEYS: usize = 1_000;

/// Expands to a documentation test in which `client` belongs to a new member.
macro_rules! example {
    ($($line:literal),+ $(,)?) => {
        concat!(
            "```\n# use std::time::Duration;\n# use revgate::{config::Settings, server::{Server, client::*}};\n",
            "# #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {\n",
            "# let dir = tempfile::tempdir()?;\n# let data_dir = format!(\"--data-dir={}\", dir.path().display());\n",
            "# let settings = Settings::from_flags([&*data_dir, \"--listen-client-urls=http://127.0.0.1:0\"])?;\n",
            "# let server = Server::start_with(settings).await?;\n# let client = server.client();\n",
            $($line, "\n",)+
            "# Ok(server.stop().await?) }\n```",
        )
    };
}

/// A client of a member in this process. Cheap to clone. Its calls need a Tokio runtime.
///
/// It repeats no call. It does not keep the member running: after [`stop`](super::Server::stop) or
/// [`repair`](super::Server::repair), its calls fail with [`ErrorKind::Stopped`].
#[derive(Clone)]
pub struct Client {
    api: Weak<Api>,
    login: Option<Arc<Login>>,
}

impl Client {
    pub(super) fn new(api: Weak<Api>) -> Client {
        Client { api, login: None }
    }

    /// Returns a client with the permissions of a user. It logs in whenever it needs a token.
    ///
    #[doc = example!(
        r#"let alice = client.with_login("alice", "secret");"#,
        r#"alice.put("home/alice/theme", "dark").await?;"#,
    )]
    #[must_use]
    pub fn with_login(&self, name: &str, password: &str) -> Client {
        Client { api: self.api.clone(), login: Some(Arc::new(Login::new(name, password))) }
    }

    /// Writes a key without a lease, and returns its revision.
    ///
    #[doc = example!(r#"assert_eq!(client.put("app/color", "blue").await?, 2);"#)]
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.put_with_lease(key, value, 0).await
    }

    /// Writes a key that ends with a lease, and returns its revision.
    ///
    #[doc = example!(
        "let lease = client.grant_lease(Duration::from_secs(60)).await?;",
        r#"client.put_with_lease("services/web-1", "10.0.0.7", lease).await?;"#,
    )]
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: i64,
    ) -> Result<i64, Error> {
        let request = types::put(key.as_ref(), value.as_ref(), lease);
        let put = self.write(async |api, caller| api.services.kv.put(&caller, request).await).await?;
        Ok(put.response.header.unwrap_or_default().revision)
    }

    /// Returns a key, or `None` if it does not exist.
    ///
    #[doc = example!(
        r#"client.put("app/color", "blue").await?;"#,
        r#"let color = client.get("app/color").await?.ok_or("no color")?;"#,
        r#"assert_eq!(color.value, b"blue");"#,
    )]
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        Ok(self.range(key.as_ref()).await?.entries.pop())
    }

    /// Returns keys in ascending order. The result must fit into memory: [`Client::page`] reads a part.
    ///
    #[doc = example!(
        r#"client.put("app/color", "blue").await?;"#,
        r#"assert_eq!(client.range(Keys::prefix("app/")).await?.entries[0].key, b"app/color");"#,
    )]
    pub async fn range(&self, keys: impl Into<Keys>) -> Result<Listing, Error> {
        self.page(keys, None, usize::MAX).await
    }

    /// Returns the first `limit` keys at a revision, or at the current one. A limit of 0 is an error.
    ///
    #[doc = example!(
        r#"client.transaction(Transaction::new().put("app/a", "1").put("app/b", "2")).await?;"#,
        r#"let first = client.page(Keys::prefix("app/"), None, 1).await?;"#,
        r#"let rest = Keys::prefix("app/").after(&first.entries[0].key);"#,
        "let second = client.page(rest, Some(first.revision), 1).await?;",
        "assert!(first.has_more && !second.has_more);",
    )]
    pub async fn page(&self, keys: impl Into<Keys>, revision: Option<i64>, limit: usize) -> Result<Listing, Error> {
        // The service would take 0 for "no limit" and for "the current revision".
        if limit == 0 || revision.is_some_and(|revision| revision < 1) {
            return Err(Error::new(ErrorKind::InvalidInput, "the limit and the revision of a page must be above 0"));
        }
        let limit = i64::try_from(limit).unwrap_or(0);
        let request = pb::RangeRequest { revision: revision.unwrap_or(0), limit, ..keys.into().range() };
        self.read(async |api, caller| {
            let read = api.services.kv.open_range(&caller, &request, NameFilter::default(), Count::Omitted).await?;
            if !read.is_long {
                return collect(read);
            }
            run_blocking(api.long_response_permits.acquire(caller.client_key).await, move || collect(read)).await
        })
        .await
    }

    /// Deletes keys, and returns their number.
    ///
    #[doc = example!(
        r#"client.put("app/color", "blue").await?;"#,
        r#"assert_eq!(client.delete("app/size").await?, 0);"#,
        r#"assert_eq!(client.delete(Keys::prefix("app/")).await?, 1);"#,
    )]
    pub async fn delete(&self, keys: impl Into<Keys>) -> Result<u64, Error> {
        let request = keys.into().delete();
        let delete = self.write(async |api, caller| api.services.kv.delete_range(&caller, request).await).await?;
        Ok(delete.response.deleted.unsigned_abs())
    }

    /// Runs all steps at one revision, and returns the entries that they have read. If a condition does not hold, it
    /// changes nothing and fails with [`ErrorKind::ConditionFailed`].
    ///
    #[doc = example!(
        r#"let create = Transaction::new().if_revision("app/owner", 0).put("app/owner", "alice");"#,
        "client.transaction(create.clone()).await?;",
        "assert_eq!(client.transaction(create).await.unwrap_err().kind(), ErrorKind::ConditionFailed);",
    )]
    pub async fn transaction(&self, transaction: Transaction) -> Result<Listing, Error> {
        let txn = self.write(async |api, caller| api.services.kv.txn(&caller, transaction.0).await).await?.response;
        if !txn.succeeded {
            return Err(Error::new(ErrorKind::ConditionFailed, "a condition does not hold: read its key again"));
        }
        let mut entries = Vec::new();
        for step in txn.responses {
            if let Some(Response::ResponseRange(range)) = step.response {
                entries.extend(range.kvs.iter().map(|kv| Entry::of(kv.into())));
            }
        }
        Ok(Listing { entries, revision: txn.header.unwrap_or_default().revision, has_more: false })
    }

    /// Removes the history before a revision. The current values stay.
    ///
    #[doc = example!(
        r#"let old = client.put("app/color", "blue").await?;"#,
        r#"client.compact(client.put("app/color", "red").await?).await?;"#,
        r#"assert_eq!(client.page("app/color", Some(old), 1).await.unwrap_err().kind(), ErrorKind::Compacted);"#,
    )]
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        let request = pb::CompactionRequest { revision, physical: false };
        self.write(async |api, caller| api.services.kv.compact(&caller, request).await).await.map(drop)
    }

    /// Creates a lease, and returns its ID. The TTL is rounded up to whole seconds, and to the member's minimum.
    ///
    #[doc = example!("let lease = client.grant_lease(Duration::from_secs(60)).await?;", "assert_ne!(lease, 0);")]
    pub async fn grant_lease(&self, ttl: Duration) -> Result<i64, Error> {
        let ttl = i64::try_from(ttl.as_nanos().div_ceil(Duration::from_secs(1).as_nanos())).unwrap_or(i64::MAX);
        let request = pb::LeaseGrantRequest { id: 0, ttl };
        Ok(self.write(async |api, caller| api.services.lease.grant(&caller, request).await).await?.id)
    }

    /// Restarts the TTL of a lease, and returns it. Fails with [`ErrorKind::LeaseNotFound`] if the lease has ended.
    ///
    #[doc = example!(
        "let lease = client.grant_lease(Duration::from_secs(60)).await?;",
        "assert_eq!(client.renew_lease(lease).await?, Duration::from_secs(60));",
    )]
    pub async fn renew_lease(&self, id: i64) -> Result<Duration, Error> {
        self.read(async |api, caller| {
            match api.services.lease.keep_alive(&caller, pb::LeaseKeepAliveRequest { id }).await?.ttl {
                ..=0 => Err(ApiError::LeaseNotFound),
                secs => Ok(Duration::from_secs(secs.unsigned_abs())),
            }
        })
        .await
    }

    /// Ends a lease, and deletes its keys.
    ///
    #[doc = example!(
        "let lease = client.grant_lease(Duration::from_secs(60)).await?;",
        "client.revoke_lease(lease).await?;",
        "assert_eq!(client.renew_lease(lease).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);",
    )]
    pub async fn revoke_lease(&self, id: i64) -> Result<(), Error> {
        let request = pb::LeaseRevokeRequest { id };
        self.write(async |api, caller| api.services.lease.revoke(&caller, request).await).await.map(drop)
    }

    /// Watches the changes after the revision `since`, or from now on.
    ///
    #[doc = example!(
        r#"let listing = client.range(Keys::prefix("app/")).await?;"#,
        r#"client.put("app/color", "blue").await?;"#,
        r#"let mut watch = client.watch(Keys::prefix("app/"), Some(listing.revision)).await?;"#,
        r#"let events = watch.next().await.ok_or("the watch has ended")??;"#,
        r#"assert!(matches!(&events[..], [Event::Put(entry)] if entry.value == b"blue"));"#,
    )]
    pub async fn watch(&self, keys: impl Into<Keys>, since: Option<i64>) -> Result<Watch, Error> {
        let keys = keys.into();
        self.read(async |api, caller| Watch::open(&api.services, caller, keys, since).await).await
    }

    /// Runs a call that is safe to repeat after any error.
    async fn read<T>(&self, call: impl AsyncFnOnce(&Api, Caller) -> Result<T, ApiError>) -> Result<T, Error> {
        self.run(call, Error::of_refusal).await
    }

    async fn write<T>(&self, call: impl AsyncFnOnce(&Api, Caller) -> Result<T, ApiError>) -> Result<T, Error> {
        self.run(call, Error::of_write).await
    }

    async fn run<T>(
        &self,
        call: impl AsyncFnOnce(&Api, Caller) -> Result<T, ApiError>,
        classify: fn(ApiError) -> Error,
    ) -> Result<T, Error> {
        let api = self.api.upgrade().ok_or_else(|| Error::of_refusal(ApiError::Stopped))?;
        // A shutdown waits for the guard.
        let _guard = api.begin_call().map_err(Error::of_refusal)?;
        let caller = match &self.login {
            Some(login) => Box::pin(login.caller(&api.services)).await.map_err(Error::of_refusal)?,
            None => Caller::default(),
        };
        // Boxed, so that the futures of the embedding program stay small.
        Box::pin(call(&api, caller)).await.map_err(|error| {
            let advice = api.advice(&error);
            classify(error).with_advice(advice)
        })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("user", &self.login.as_ref().map(|login| &login.name)).finish_non_exhaustive()
    }
}

/// Reads all entries of a range.
fn collect(RangeRead { mut cursor, mut timer, .. }: RangeRead) -> Result<Listing, ApiError> {
    let (mut entries, began) = (Vec::new(), Instant::now());
    let mut has_next = Ok(true);
    while let Ok(true) = has_next {
        has_next = cursor.next_chunk(CHUNK_KEYS, &mut |kv| entries.push(Entry::of(kv)));
    }
    timer.end(began, has_next.is_ok());
    has_next.map_err(read_error)?;
    Ok(Listing { entries, revision: cursor.revision(), has_more: cursor.more_and_count().0 })
}
