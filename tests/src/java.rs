//! The programs of `interop/java` with IBM's own MQ classes, as a Maven repository has them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::process::{Finished, Process};
use crate::tools;

/// The version of IBM's clients that the wire protocol was watched with.
const VERSION: &str = "9.4.1.0";
/// Compiling the programs.
const COMPILE: Duration = Duration::from_secs(120);
/// JVM options for short programs, whose time goes into starting up and not into running.
pub const QUICK_START: [&str; 3] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"];

/// Compiled programs, ready to be run.
#[derive(Debug, Clone)]
pub struct Java {
    java: PathBuf,
    class_path: String,
}

impl Java {
    /// Compiles the programs into a folder; `None` after a sentence if Java or the classes are missing.
    pub fn prepare(folder: &Path) -> Option<Self> {
        let jars = client_jars("com.ibm.mq.allclient", "javax/jms")?;
        Self::compile(folder, &interop().join("java"), &jars, &["-nowarn"])
    }

    /// Compiles the sources of a folder into `folder/classes`.
    pub(crate) fn compile(folder: &Path, sources: &Path, jars: &[PathBuf], options: &[&str]) -> Option<Self> {
        let (java, javac) = (tools::program("java")?, tools::program("javac")?);
        let classes = folder.join("classes");
        std::fs::create_dir_all(&classes).unwrap();
        let mut entries: Vec<String> = jars.iter().map(|jar| jar.display().to_string()).collect();
        entries.push(classes.display().to_string());
        let class_path = entries.join(":");
        let mut command = Command::new(javac);
        command.args(QUICK_START.map(|option| format!("-J{option}"))).arg("-proc:none");
        command.args(options).args(["-encoding", "UTF-8", "-cp", &class_path, "-d"]).arg(&classes);
        command.args(files(sources, "java"));
        Process::run("javac", command, folder, COMPILE).succeeded();
        Some(Self { java, class_path })
    }

    /// Starts a program in a folder, where IBM's classes may also leave their own log.
    pub fn start(&self, program: &str, args: &[String], folder: &Path) -> Process {
        self.start_with(&[""; 0], program, args, folder)
    }

    /// Starts a program with these further options of the JVM.
    pub fn start_with(
        &self,
        options: &[impl AsRef<str>],
        program: &str,
        args: &[String],
        folder: &Path,
    ) -> Process {
        let options: Vec<&str> = options.iter().map(AsRef::as_ref).chain(QUICK_START).collect();
        self.start_measured(&options, program, args, folder)
    }

    /// Starts a program whose speed is measured, with only these options of the JVM.
    pub fn start_measured(
        &self,
        options: &[impl AsRef<std::ffi::OsStr>],
        program: &str,
        args: &[String],
        folder: &Path,
    ) -> Process {
        let mut command = Command::new(&self.java);
        command.args(options).args(["-cp", &self.class_path, program]);
        command.args(args).current_dir(folder);
        Process::start(program, command, folder)
    }

    /// Runs a program whose speed is measured, as Java runs it by default.
    #[track_caller]
    pub fn run_fast(&self, program: &str, args: &[String], folder: &Path, within: Duration) -> Finished {
        self.start_measured(&[""; 0], program, args, folder).wait(within)
    }

    /// Runs a program to its end.
    #[track_caller]
    pub fn run(&self, program: &str, args: &[String], folder: &Path, within: Duration) -> Finished {
        self.start(program, args, folder).wait(within)
    }
}

/// The folder of the programs in other languages.
pub(crate) fn interop() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("interop")
}

/// Returns one of IBM's clients and what it needs from the local Maven repository, or `None` after a message.
pub(crate) fn client_jars(artifact: &str, api: &str) -> Option<Vec<PathBuf>> {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    let jars = |folder: &str| files(&home.join(".m2/repository").join(folder), "jar");
    let client = jars(&format!("com/ibm/mq/{artifact}/{VERSION}"));
    if client.is_empty() {
        tools::missing(&format!(
            "IBM's classes are not in the Maven repository: mvn dependency:get -Dartifact=com.ibm.mq:{artifact}:{VERSION}"
        ));
        return None;
    }
    Some([client, jars(api), jars("org/bouncycastle"), jars("org/json/json")].concat())
}

/// All files with an extension, in folders below too.
fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|end| end == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}
