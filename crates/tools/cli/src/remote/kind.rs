//! Identifies the kind of server, so that commands use only the features it supports.

use aryavarth_client::Info;

use super::link::ServerConnection;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerKind {
    /// A node of an Aryavarth cluster, either sharded or replicated.
    Cluster,
    /// A standalone Aryavarth server.
    Standalone,
    /// Redis, or any other server that speaks its protocol.
    Redis,
}

impl ServerKind {
    /// Identifies the server using `INFO`. Returns `None` if it does not reply or rejects the
    /// request.
    pub fn detect(link: &mut ServerConnection) -> Option<ServerKind> {
        Some(ServerKind::from_info(&link.info("server").ok()?))
    }

    pub fn from_info(info: &Info) -> ServerKind {
        match (info.get("aryavarth_version"), info.get("redis_mode")) {
            (None, _) => ServerKind::Redis,
            (Some(_), Some("cluster")) => ServerKind::Cluster,
            (Some(_), _) if info.get("aryavarth_mode").is_some() => ServerKind::Cluster,
            (Some(_), _) => ServerKind::Standalone,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_and_the_mode_reveal_the_kind() {
        let kind = |text: &str| ServerKind::from_info(&Info::new(text));
        let own = "# Server\r\nredis_version:7.4.0\r\naryavarth_version:0.1.0\r\nredis_mode:";
        assert_eq!(kind(&format!("{own}cluster\r\n")), ServerKind::Cluster);
        assert_eq!(kind(&format!("{own}standalone\r\n")), ServerKind::Standalone);
        assert_eq!(kind("redis_version:7.4.0\r\nredis_mode:cluster\r\n"), ServerKind::Redis);
    }
}
