//! Compiles the JMS programs of `interop_dir` for either of IBM's JMS clients, and starts a gateway with their
//! queues.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::java::{self, Java};
use crate::process::Process;
use crate::service::Service;
use crate::tools;

/// The number of queues named `DEV.JMS.line_number`. Each check uses fresh ones.
const QUEUES: usize = 250;
/// The timeout for Maven, which may have to download dependencies first.
const MAVEN_TIMEOUT: Duration = Duration::from_secs(900);

/// One of IBM's two JMS clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    /// JMS 2.0, for which the programs are written.
    Javax,
    /// Jakarta Messaging 3, which differs only in its package names.
    Jakarta,
}

impl Api {
    /// Compiles the `sources` directories of `interop_dir` into `folder`, with additional `jars`. Warnings are
    /// errors.
    pub fn compile(self, folder: &Path, sources: &[&str], mut jars: Vec<PathBuf>) -> Java {
        let (client, renamed): (_, &[_]) = match self {
            Self::Javax => (java::client_jars("com.ibm.mq.allclient", "javax/jms"), &[]),
            Self::Jakarta => (
                java::client_jars("com.ibm.mq.jakarta.client", "jakarta/jms"),
                &[
                    ("javax.jms", "jakarta.jms"),
                    ("ibm.mq.jms", "ibm.mq.jakarta.jms"),
                    ("client.wmq", "client.jakarta.wmq"),
                ],
            ),
        };
        jars.extend(client);
        // Copy the sources into the class path, so that their resource files are found there too.
        let copies = folder.join("classes");
        std::fs::create_dir_all(&copies).unwrap();
        for file in sources.iter().flat_map(|name| std::fs::read_dir(java::interop_dir().join(name)).unwrap())
        {
            let file = file.unwrap();
            let text = std::fs::read_to_string(file.path()).unwrap();
            let text = renamed.iter().fold(text, |text, (from, to)| text.replace(from, to));
            std::fs::write(copies.join(file.file_name()), text).unwrap();
        }
        // The excluded warnings concern third-party jars.
        Java::compile(folder, &copies, &jars, &["-Xlint:all,-path,-classfile,-processing", "-Werror"])
    }
}

/// Starts a gateway with `config` and the queues that the JMS checks use.
pub fn service(program: &str, config: &str) -> Service {
    let service = Service::prepare(program).with_config(config);
    let (file, mut script) = (service.folder().join("queues.mqsc"), String::new());
    (1..=QUEUES)
        .for_each(|number| writeln!(script, "DEFINE QLOCAL(DEV.JMS.{number}) MAXDEPTH(999999)").unwrap());
    std::fs::write(&file, script).unwrap();
    let mut service = service.with_args(&["--mqsc", &file.display().to_string()]);
    service.restart();
    service
}

/// Runs Maven on a project.
#[track_caller]
pub fn maven(project: &Path, args: &[&str], log_folder: &Path) {
    let mut command = Command::new(tools::program("mvn"));
    command.args(["--batch-mode", "--quiet", "--file"]).arg(project.join("pom.xml")).args(args);
    command.env(
        "MAVEN_OPTS",
        format!("{} {}", std::env::var("MAVEN_OPTS").unwrap_or_default(), java::QUICK_START.join(" ")),
    );
    let finished = Process::run("mvn", command, log_folder, MAVEN_TIMEOUT);
    assert!(finished.status.success(), "{}{}", finished.stdout, finished.stderr);
}

/// Returns the dependencies of a project in `interop_dir`, which Maven fetches if necessary.
pub fn maven_class_path(project: &str, folder: &Path) -> Vec<PathBuf> {
    let file = folder.join("class-path");
    let output = format!("-Dmdep.outputFile={}", file.display());
    maven(&java::interop_dir().join(project), &["dependency:build-classpath", &output], folder);
    std::env::split_paths(&std::fs::read_to_string(file).unwrap()).collect()
}
