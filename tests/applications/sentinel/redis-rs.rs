// A Sentinel client using redis-rs, which leaves it to the application to query Sentinel again
// after an error. Only its `async` API has timeouts for Sentinel, which default to 500 ms.
use std::env::var;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::sentinel::{SentinelClient, SentinelServerType};
use redis::{AsyncTypedCommands, RedisResult};

async fn write(
    sentinel: &mut SentinelClient,
    kept: &mut Option<MultiplexedConnection>,
    number: u64,
) -> RedisResult<()> {
    let mut connection = match kept.take() {
        Some(connection) => connection,
        None => sentinel.get_async_connection().await?,
    };
    connection.rpush(var("KEY").unwrap(), number).await?;
    *kept = Some(connection);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> RedisResult<()> {
    let ports = var("SENTINEL_PORTS").unwrap();
    let urls = ports.split(' ').map(|port| format!("redis://127.0.0.1:{port}")).collect();
    let name = "mymaster".to_owned();
    let mut sentinel = SentinelClient::build(urls, name, None, SentinelServerType::Master)?;
    let pause = Duration::from_secs_f64(var("PAUSE").unwrap().parse().unwrap());
    let mut connection = None;
    for number in 1.. {
        match write(&mut sentinel, &mut connection, number).await {
            Ok(()) => println!("ok {number}"),
            Err(error) => println!("error {number} {error}"),
        }
        tokio::time::sleep(pause).await;
    }
    Ok(())
}
