//! Settings of secured brokers and of their clients.

use std::path::{Path, PathBuf};

use ringfence_client::Credentials;

use crate::certificates::{Authority, CLUSTER, Subject};
use crate::process::{Broker, Setup};

/// The superuser of a secured broker.
pub const ADMIN: &str = "admin";

/// The password that the harness gives to `user`.
#[must_use]
pub fn password(user: &str) -> String {
    format!("secret-of-{user}")
}

/// How a client connects; by default in plaintext. It is valid while its [`Authority`] lives.
#[derive(Debug, Clone, Default)]
pub struct Identity {
    file: Option<PathBuf>,
    /// `user:password`, for HTTP.
    pub(crate) basic: Option<String>,
}

impl Identity {
    /// TLS without authentication.
    #[must_use]
    pub fn anonymous(ca: &Authority) -> Identity {
        Identity::trusting(ca, "SSL", "")
    }

    /// TLS with a client certificate.
    #[must_use]
    pub fn certified(ca: &Authority, keystore: &Path) -> Identity {
        let more = format!(
            "ssl.keystore.type=PEM\nssl.keystore.location={}\n",
            keystore.display()
        );
        Identity::trusting(ca, "SSL", &more)
    }

    /// TLS and SCRAM-SHA-256 with the user's [`password`].
    #[must_use]
    pub fn user(ca: &Authority, user: &str) -> Identity {
        Identity::sasl(ca, "SCRAM-SHA-256", user, &password(user))
    }

    /// TLS and any SASL login.
    #[must_use]
    pub fn sasl(ca: &Authority, mechanism: &str, user: &str, password: &str) -> Identity {
        let more = format!("sasl.mechanism={mechanism}\nsasl.username={user}\nsasl.password={password}\n");
        Identity {
            basic: Some(format!("{user}:{password}")),
            ..Identity::trusting(ca, "SASL_SSL", &more)
        }
    }

    fn trusting(ca: &Authority, protocol: &str, more: &str) -> Identity {
        let properties = format!(
            "security.protocol={protocol}\nssl.truststore.type=PEM\nssl.truststore.location={}\n{more}",
            ca.truststore().display()
        );
        Identity {
            file: Some(ca.file(&properties)),
            basic: None,
        }
    }

    /// New credentials, which have no TLS session to resume.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        let read = |file| Credentials::from_file(file).expect("valid client properties");
        self.file.as_deref().map(read).unwrap_or_default()
    }

    /// The arguments of `ringfence` and `ringfence-bench`.
    #[must_use]
    pub fn args(&self) -> Vec<&str> {
        let file = self.file.iter().map(|file| file.to_str().expect("a UTF-8 path"));
        file.flat_map(|file| ["--command-config", file]).collect()
    }
}

impl Setup {
    /// TLS and authentication on every port, and ACLs. The harness connects as [`ADMIN`]. Set `node.id` first.
    #[must_use]
    pub fn secure(self, ca: &Authority) -> Setup {
        let keystore = ca.keystore(&self.subject());
        self.text("listener.security.protocol.map", "KAFKA:SASL_SSL,NATIVE:SASL_SSL,CONTROLLER:SSL,ADMIN:SASL_SSL")
            .text("ssl.keystore.type", "PEM")
            .text("ssl.keystore.location", keystore.display())
            .text("ssl.truststore.location", ca.truststore().display())
            .text("security.cluster.name", CLUSTER)
            .text("authorizer.class.name", "StandardAuthorizer")
            .text("super.users", format!("User:{ADMIN}"))
            .text("sasl.bootstrap.username", ADMIN)
            .text("sasl.bootstrap.password", password(ADMIN))
            // A busy machine must not fail a login.
            .config("handshake.timeout.ms", "60000")
            .connecting_as(Identity::user(ca, ADMIN))
    }

    /// What this broker's certificate must say.
    #[must_use]
    pub fn subject(&self) -> Subject {
        let node = self
            .setting("node.id")
            .map_or(1, |id| id.parse().expect("a node id"));
        Subject::broker(node, &self.native.ip().to_string())
    }
}

impl Broker {
    /// Creates a user with its [`password`].
    ///
    /// # Panics
    /// When the broker refuses.
    pub fn add_user(&self, user: &str) {
        let output = self.cli(&["users", "set", user], password(user).as_bytes());
        assert_eq!(output.code, 0, "{}", output.stderr);
    }
}
