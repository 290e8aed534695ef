use revgate::{config::Settings, server::Server};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let settings = Settings::from_flags(["--data-dir", "data", "--listen-client-urls", "http://127.0.0.1:0"])?;
    let server = Server::start_with(settings).await?;
    server.ready().await?;
    server.client().put("app/color", "blue").await?;
    server.stop().await?;
    Ok(())
}
