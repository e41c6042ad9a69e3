//! Checks that the local Redis server is set up for replication.

use agent_config::services::Redis;
use agent_services::databases::{RedisConf, unknown_redis_unit};

use super::diagnostic::{Diagnostic, Kind, missing};
use super::postgresql::inferred_user_warning;

/// Checks the server's configuration file. `me` is the name of this node.
pub(super) fn check(database: &Redis, me: &str) -> Vec<Diagnostic> {
    let conf = match RedisConf::read(database) {
        Ok(conf) => conf,
        Err(error) => {
            let help = "install Redis here, or write where its configuration is, as in config = \"/etc/redis/redis.conf\"";
            return vec![missing("config", error.to_string(), help)];
        }
    };
    let address = database.addresses.get(me).map_or_default(String::as_str);
    let problem =
        conf.problem(database, address).map(|problem| Diagnostic::new(Kind::Warning, "config", &problem));
    let user = conf.guessed_user().map(|user| inferred_user_warning(&database.config, user));
    let unit =
        unknown_redis_unit(database, &conf).map(|problem| Diagnostic::new(Kind::Warning, "config", &problem));
    user.into_iter().chain(problem).chain(unit).collect()
}
