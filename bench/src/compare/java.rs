//! Compiles and drives a Java client of `bench/kafka`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use tempfile::TempDir;

use crate::compare::cluster::Cluster;
use crate::compare::{CompareArgs, kafka};
use crate::subject::Outcome;

const LOG: &str = "client.log";

/// A JVM that is killed when dropped.
pub(super) struct JavaClient {
    child: Child,
    commands: ChildStdin,
    results: BufReader<ChildStdout>,
    dir: TempDir,
}

impl JavaClient {
    pub(super) fn start(args: &CompareArgs, class: &str, code: &str) -> Outcome<JavaClient> {
        let (lib, dir) = (&args.kafka_lib, tempfile::tempdir_in(&args.data_dir)?);
        let source = dir.path().join(format!("{class}.java"));
        fs::write(&source, code)?;
        let jar = lib.join(format!("kafka-clients-{}.jar", kafka::version(lib)?));
        let options = ["--release", "25", "-Xlint:all", "-Werror", "-proc:none", "-cp"];
        kafka::output(Command::new("javac").args(options).arg(jar).arg(source))
            .map_err(|error| format!("cannot compile the client with javac: {error}"))?;
        // The last class path counts.
        let mut child = kafka::java(lib, kafka::TOOL_JVM)
            .arg("-cp")
            .arg(std::env::join_paths([&lib.join("*"), dir.path()])?)
            .arg(class)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(dir.path().join(LOG))?)
            .spawn()?;
        Ok(JavaClient {
            commands: child.stdin.take().expect("it is piped"),
            results: BufReader::new(child.stdout.take().expect("it is piped")),
            child,
            dir,
        })
    }

    pub(super) fn run(
        &mut self,
        command: &str,
        (cluster, topic): (&Cluster, &str),
        seconds: f64,
    ) -> Outcome<f64> {
        let (address, partitions) = (cluster.admin.0.address, cluster.size);
        // If the JVM has exited, its log says more than the broken pipe.
        let _ = writeln!(
            self.commands,
            "{command} {address} {topic} {partitions} {seconds}"
        );
        for line in (&mut self.results).lines() {
            let line = line?;
            match line.strip_prefix("result ") {
                Some(number) => return Ok(number.parse()?),
                None => eprintln!("{line}"),
            }
        }
        let log = fs::read_to_string(self.dir.path().join(LOG))?;
        Err(format!("the Java client failed:\n{log}").into())
    }
}

impl Drop for JavaClient {
    fn drop(&mut self) {
        // Fails only when the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
