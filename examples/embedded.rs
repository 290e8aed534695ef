//! Runs a member inside this program, writes a key and reads it: `cargo run --example embedded`.

use std::{error::Error, net::SocketAddr};

use revgate::{config::Settings, server::Server};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let data_dir = dir.path().to_str().ok_or("the path of the temporary directory is not UTF-8")?;
    let settings = Settings::from_flags(["--data-dir", data_dir, "--listen-client-urls", "http://127.0.0.1:0"])?;
    let server = Server::start_with(settings).await?;
    server.ready().await?;
    let address = server.addresses()[0];
    println!("the member listens on {address}");

    request(address, "PUT", "/kv/app/color", "blue").await?;
    let color = request(address, "GET", "/kv/app/color", "").await?;

    server.stop().await?;
    println!("app/color = {color}");
    Ok(())
}

/// Sends one HTTP request and returns the body of the response. Any HTTP or etcd client can take its place.
async fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> Result<String, Box<dyn Error>> {
    let mut stream = TcpStream::connect(address).await?;
    let head = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if matches!(head.split(' ').nth(1), Some("200" | "201")) => Ok(body.to_owned()),
        _ => Err(format!("{method} {path} failed: {response}").into()),
    }
}
