//! Tiered storage on SeaweedFS, an S3 server.

use std::fs::{self, File};
use std::io::{Write, read_to_string};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};

use ringfence_harness::members::Members;
use ringfence_harness::process::{free_address, scratch, skip, wait_until};
use serde_json::json;
use tempfile::TempDir;

use super::cluster::create;
use super::{TIERED, doctor};

const URL: &str = "s3://logs/one/two";
const SECRET: &str = "test-secret";

struct Server {
    command: Command,
    child: Child,
    s3: SocketAddr,
    filer: SocketAddr,
    /// It creates these whatever `TMPDIR` says.
    sockets: Vec<String>,
    _dir: TempDir,
}

impl Server {
    fn start(test: &str) -> Option<Server> {
        let (dir, s3, filer, mut command) = (scratch(), free_address(), free_address(), Command::new("weed"));
        let users = json!({"identities": [{"name": "test", "credentials": [{"accessKey": "test", "secretKey": SECRET}], "actions": ["Admin", "Read", "Write", "List"]}]});
        fs::write(dir.path().join("s3.json"), users.to_string()).expect("it is writable");
        command
            .current_dir(&dir)
            .env("TMPDIR", dir.path())
            .stderr(File::create(dir.path().join("log")).expect("it is writable"));
        command.args("server -s3 -dir=. -s3.config=s3.json -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=0 -volume.preStopSeconds=0 -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock".split(' '));
        command.args(["ip", "ip.bind"].map(|flag| format!("-{flag}={}", s3.ip())));
        let mut sockets = Vec::new();
        for (part, address) in [
            ("s3", s3),
            ("filer", filer),
            ("master", free_address()),
            ("volume", free_address()),
        ] {
            let grpc = free_address().port();
            sockets.push(format!("/tmp/seaweedfs-{part}-grpc-{grpc}.sock"));
            command.args([
                format!("-{part}.port={}", address.port()),
                format!("-{part}.port.grpc={grpc}"),
            ]);
        }
        let child = command
            .spawn()
            .inspect_err(|_| skip(test, "SeaweedFS is not installed"))
            .ok()?;
        let server = Server {
            command,
            child,
            s3,
            filer,
            sockets,
            _dir: dir,
        };
        // An administrator's first upload creates the bucket.
        wait_until("SeaweedFS", || {
            TcpStream::connect(s3).is_ok() && doctor(URL, &server.options(SECRET))["verdict"] == "ok"
        });
        Some(server)
    }

    /// With an endpoint and credentials, the client asks no metadata service.
    fn options(&self, secret: &str) -> String {
        format!(
            "endpoint=http://{},allow_http=true,region=us-east-1,access_key_id=test,secret_access_key={secret}",
            self.s3
        )
    }

    fn kill(&mut self) {
        self.child
            .kill()
            .and_then(|()| self.child.wait())
            .expect("it is our child");
    }

    fn has_files(&self, directory: &str) -> bool {
        let mut stream = TcpStream::connect(self.filer).expect("a connection");
        write!(
            stream,
            "GET /buckets/logs/one/two/{directory}/ HTTP/1.0\r\nAccept: application/json\r\n\r\n"
        )
        .expect("a request");
        read_to_string(stream)
            .expect("a response")
            .contains("/00000000000000")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        self.sockets.iter().for_each(|it| _ = fs::remove_file(it));
    }
}

#[test]
fn records_outlast_killed_leaders_and_a_killed_server() {
    let test = "records_outlast_killed_leaders_and_a_killed_server";
    let Some(mut server) = Server::start(test) else {
        return;
    };
    let refusal = doctor(URL, &server.options("wrong-secret")).to_string();
    assert!(
        refusal.contains("403") && refusal.contains("credentials") && !refusal.contains("wrong-secret"),
        "{refusal}"
    );
    let Some(mut cluster) = Members::start(test, 3, |setup| {
        setup
            .small()
            .config(super::GRACE, "0")
            .text("remote.storage.url", URL)
            .text("remote.storage.options", server.options(SECRET))
            .args(&["--enable-fault-injection"])
    }) else {
        return;
    };
    let at = create(&cluster, &format!("--partitions 1 {TIERED}"));
    let total = |cluster: &Members, name: &str| {
        cluster
            .brokers
            .iter()
            .map(|it| it.metric(&format!("ringfence_remote_{name}")))
            .sum::<f64>()
    };
    for first in [0, 30_000] {
        cluster.wait_in_sync(at.topic, 1);
        // The leader then spends nearly all its time inside an upload.
        cluster
            .node(1)
            .run("fault scenario slow-bucket --delay-ms 100", "");
        let before = total(&cluster, "uploaded_bytes_total");
        cluster.produce(1, "t", first..first + 30_000);
        wait_until("an upload", || total(&cluster, "uploaded_bytes_total") > before);
        let leader = cluster.wait_other_leader(at, 0);
        cluster.node(leader).kill_and_restart();
    }
    cluster.wait_in_sync(at.topic, 1);
    cluster.node(1).run("fault clear", "");
    cluster.produce(1, "t", 60_000..70_000);
    server.kill();
    cluster.produce(1, "t", 70_000..80_000);
    wait_until("the metric", || total(&cluster, "failing_partitions") > 0.0);
    server.child = server.command.spawn().expect("it starts again");
    wait_until("all uploads", || {
        crate::json(&cluster.brokers[0], "topics describe t")["tier"]["local_bytes"] == 0
    });
    assert!(
        cluster
            .node(1)
            .run("consume t --from beginning", "")
            .lines()
            .eq((0..80_000).map(|it| format!("line {it}")))
    );

    let objects = format!("{}/0/partitions/0/objects", at.topic);
    assert!(server.has_files(&objects));
    cluster.node(1).run("topics delete t", "");
    wait_until("the deletion", || !server.has_files(&objects));
}
