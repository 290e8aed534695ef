//! A test with a member inside the program: `cargo run --example embedded`. More flags can put it into a cluster.

use std::{env, error::Error, time::Duration};

use revgate::server::client::{ErrorKind, Keys};
use revgate::{config::Settings, server::Server};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let flags = [format!("--data-dir={}", dir.path().display()), "--listen-client-urls=http://127.0.0.1:0".into()];
    let server = Server::start_with(Settings::from_flags(flags.into_iter().chain(env::args().skip(1)))?).await?;
    server.ready().await?;
    let client = server.client();

    client.put("app/color", "blue").await?;
    for number in 0..500 {
        // A write can fail during an election. This one is safe to repeat.
        while let Err(error) = client.put(format!("jobs/{number}"), "new").await {
            assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown), "{error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    assert_eq!(client.range(Keys::prefix("jobs/")).await?.entries.len(), 500);

    let color = client.get("app/color").await?.ok_or("the key is missing")?;
    println!("app/color = {}", String::from_utf8(color.value)?);
    Ok(server.stop().await?)
}
