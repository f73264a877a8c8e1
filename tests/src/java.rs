//! Compiles and runs the programs in `interop/java` against IBM's MQ classes from the local Maven repository.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::process::{Process, ProcessOutput};
use crate::tools;

/// The version of IBM's clients that the wire protocol was recorded with.
const VERSION: &str = "9.4.1.0";
/// The timeout for compiling the programs.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(120);
/// JVM options that reduce startup time, which dominates short programs.
pub const QUICK_START: [&str; 3] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"];

/// A set of compiled Java programs.
#[derive(Debug, Clone)]
pub struct Java {
    java: PathBuf,
    class_path: String,
}

impl Java {
    /// Compiles the programs into `folder`.
    pub fn prepare(folder: &Path) -> Self {
        let jars = client_jars("com.ibm.mq.allclient", "javax/jms");
        Self::compile(folder, &interop_dir().join("java"), &jars, &["-nowarn"])
    }

    /// Compiles the Java files in `sources` into `folder/classes`.
    pub(crate) fn compile(folder: &Path, sources: &Path, jars: &[PathBuf], options: &[&str]) -> Self {
        let (java, javac) = (tools::program("java"), tools::program("javac"));
        let classes = folder.join("classes");
        std::fs::create_dir_all(&classes).unwrap();
        let mut entries: Vec<String> = jars.iter().map(|jar| jar.display().to_string()).collect();
        entries.push(classes.display().to_string());
        let class_path = entries.join(":");
        let mut command = Command::new(javac);
        command.args(QUICK_START.map(|option| format!("-J{option}"))).arg("-proc:none");
        command.args(options).args(["-encoding", "UTF-8", "-cp", &class_path, "-d"]).arg(&classes);
        command.args(files(sources, "java"));
        Process::run("javac", command, folder, COMPILE_TIMEOUT).assert_success();
        Self { java, class_path }
    }

    /// Starts a program in `folder`, where IBM's classes may also write their own log.
    pub fn start(&self, program: &str, args: &[String], folder: &Path) -> Process {
        self.start_with(&[""; 0], program, args, folder)
    }

    /// Starts a program with additional JVM options.
    pub fn start_with(
        &self,
        options: &[impl AsRef<str>],
        program: &str,
        args: &[String],
        folder: &Path,
    ) -> Process {
        let options: Vec<&str> = options.iter().map(AsRef::as_ref).chain(QUICK_START).collect();
        self.start_for_benchmark(&options, program, args, folder)
    }

    /// Starts a program with only the given JVM options, for measuring its speed.
    pub fn start_for_benchmark(
        &self,
        options: &[impl AsRef<std::ffi::OsStr>],
        program: &str,
        args: &[String],
        folder: &Path,
    ) -> Process {
        let mut command = Command::new(&self.java);
        command.args(options).args(["-cp", &self.class_path, program]);
        command.args(args).current_dir(folder).stdin(Stdio::piped());
        Process::start(program, command, folder)
    }

    /// Runs a program with the JVM's default options, for measuring its speed.
    #[track_caller]
    pub fn run_for_benchmark(
        &self,
        program: &str,
        args: &[String],
        folder: &Path,
        within: Duration,
    ) -> ProcessOutput {
        self.start_for_benchmark(&[""; 0], program, args, folder).wait(within)
    }

    /// Runs a program to completion.
    #[track_caller]
    pub fn run(&self, program: &str, args: &[String], folder: &Path, within: Duration) -> ProcessOutput {
        self.start(program, args, folder).wait(within)
    }
}

/// Returns the directory of the interoperability programs.
pub(crate) fn interop_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("interop")
}

/// Returns the jars of one of IBM's clients and its dependencies from the local Maven repository.
pub(crate) fn client_jars(artifact: &str, api: &str) -> Vec<PathBuf> {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    let jars = |folder: &str| files(&home.join(".m2/repository").join(folder), "jar");
    let client = jars(&format!("com/ibm/mq/{artifact}/{VERSION}"));
    let command = format!("mvn dependency:get -Dartifact=com.ibm.mq:{artifact}:{VERSION}");
    tools::require(!client.is_empty(), &format!("IBM's classes, which `{command}` fetches"));
    [client, jars(api), jars("org/bouncycastle"), jars("org/json/json")].concat()
}

/// Lists the files with `extension` under `folder`, recursively.
fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|suffix| suffix == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}
