//! Ringfence against a real etcd that is large, full, frozen, shared, restored, lost or changes its users.

mod compaction;
mod copies;
mod failover;
mod recovery;
mod restore;
mod store;

use etcd_client::{Client, ConnectOptions, Permission};
use ringfence_client::executor;
use ringfence_tests::etcd::{Etcd, UNSYNCED};
use ringfence_tests::process::{PATIENCE, Setup, scratch};

use super::Fixture;

const PREFIX: &str = "ringfence/";
const PASSWORD: &str = "secret";

fn run<T>(test: impl Future<Output = T>) -> T {
    let ended = executor::run(async { tokio::time::timeout(PATIENCE, test).await });
    ended.expect("a runtime").expect("the test ends")
}

/// Does something to etcd as its operator, logged in as `user` if given.
fn operate<T>(
    etcd: &Etcd,
    user: Option<&str>,
    action: impl AsyncFnOnce(Client) -> Result<T, etcd_client::Error>,
) -> T {
    let options = user.map(|user| ConnectOptions::new().with_user(user, PASSWORD));
    let done = run(async { action(Client::connect([etcd.address.to_string()], options).await?).await });
    done.expect("etcd obeys its operator")
}

/// A cluster of one broker.
fn broker(members: &[&Etcd], change: impl FnOnce(Setup) -> Setup) -> Fixture {
    let endpoints: Vec<String> = members.iter().map(|etcd| etcd.address.to_string()).collect();
    let store = format!("\"etcd://{}\"", endpoints.join(","));
    Fixture::with(|setup| {
        change(
            setup
                .small()
                .config("node.id", "1")
                .config("metadata.store", &store),
        )
    })
}

/// An etcd with JWT tokens, and a broker whose user may read and write only its prefix.
fn with_auth(test: &str) -> Option<(Etcd, Fixture)> {
    let dir = scratch();
    let key = dir.path().join("key");
    std::fs::write(&key, [b'k'; 32]).expect("the scratch folder is writable");
    let tokens = format!("jwt,priv-key={},sign-method=HS256,ttl=1h", key.display());
    let etcd = Etcd::with(
        test,
        "http",
        &[UNSYNCED, "--bcrypt-cost", "4", "--auth-token", &tokens],
    )?;
    operate(&etcd, None, async |mut client| {
        for name in ["root", "broker"] {
            client.user_add(name, PASSWORD, None).await?;
            client.role_add(name).await?;
            client.user_grant_role(name, name).await?;
        }
        client
            .role_grant_permission("broker", Permission::read_write(PREFIX).with_prefix())
            .await?;
        client.auth_enable().await
    });
    let password = format!("\"{PASSWORD}\"");
    let f = broker(&[&etcd], |setup| {
        setup
            .config("etcd.username", "\"broker\"")
            .config("etcd.password", &password)
    });
    Some((etcd, f))
}
