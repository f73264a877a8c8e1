//! A thermostat that reports its temperature every minute and receives its set point from the head office. It
//! keeps working without a network, and may lose power at any time.
//!
//! ```sh
//! cargo programs
//! target/debug/examples/thermostat 127.0.0.1:7414 DEV00007 state /sys/class/thermal/thermal_zone0/temp
//! echo 21.5 | mqe-gateway amqsput 'SETPOINT%DEV00007' GATE1 --reply-to DEV.QUEUE.2
//! mqe-gateway amqsget DEV.QUEUE.1
//! ```
//!
//! The sensor is any file that contains a number. If the gateway requires a token, set `MQE_DEVICE_TOKEN`.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use mqe_device::{
    Device, DeviceOptions, NewPut, PutOutcome, QMgrName, Received, StateLocation, text_message,
};

const READINGS: &str = "DEV.QUEUE.1";
const MEASURE_EVERY: Duration = Duration::from_secs(60);
/// One day of readings. The outbox itself is unbounded, so the application must decide what to skip.
const OUTBOX_MAX: usize = 24 * 60;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [gateway, name, directory, sensor] = &args[..] else {
        eprintln!("usage: thermostat GATEWAY NAME DIRECTORY SENSOR");
        return ExitCode::from(2);
    };
    // A network outage is not an error. Errors need an operator: the disk failed, or the gateway refused the
    // device.
    let Err(error) = run(gateway, name, Path::new(directory), Path::new(sensor)).await;
    eprintln!("thermostat: {error}");
    ExitCode::FAILURE
}

async fn run(
    gateway: &str,
    name: &str,
    directory: &Path,
    sensor: &Path,
) -> Result<std::convert::Infallible, Box<dyn Error>> {
    let options = DeviceOptions {
        place: StateLocation::Directory(directory.to_owned()),
        token: std::env::var("MQE_DEVICE_TOKEN").unwrap_or_default().into(),
        product: "thermostat".to_owned(),
        // Limit memory use, and keep the radio idle while the gateway is unreachable.
        window_messages: 4,
        unused_max: 4,
        pause_max: Duration::from_secs(60),
        ..DeviceOptions::new(gateway, name.parse()?)
    };
    let mut device = Device::open(options).await?;
    let mut timer = tokio::time::interval(MEASURE_EVERY);
    loop {
        tokio::select! {
            _ = timer.tick() => report(&mut device, sensor).await?,
            command = device.next(MEASURE_EVERY) => if let Some(command) = command? {
                handle_command(&device, &command, directory).await?;
            },
        }
    }
}

async fn report(device: &mut Device, sensor: &Path) -> Result<(), Box<dyn Error>> {
    let earlier = device.flush(Duration::ZERO).await?;
    for (sequence, outcome) in earlier.outcomes {
        if let PutOutcome::Refused(reason) = outcome {
            eprintln!("message {sequence} was refused: {reason}");
        }
    }
    if earlier.open >= OUTBOX_MAX {
        eprintln!("skipped a reading: {}", device.status().trouble.unwrap_or_default());
        return Ok(());
    }
    let reading = fs::read_to_string(sensor).map_err(|error| format!("{}: {error}", sensor.display()))?;
    let (queue, reading) = (READINGS.parse()?, reading.trim());
    let message = text_message(queue, reading.to_owned());
    // Returns once the message is on the device's disk, even when offline.
    device.put(NewPut { queue, queue_manager: QMgrName::BLANK, message }).await?;
    println!("measured {reading}");
    Ok(())
}

async fn handle_command(device: &Device, command: &Received, directory: &Path) -> Result<(), Box<dyn Error>> {
    let response = match String::from_utf8_lossy(&command.message.payload).trim().parse::<f32>() {
        Ok(degrees) if (5.0..=30.0).contains(&degrees) => {
            // If power fails after this line, the command is delivered again. Setting the value twice is
            // harmless.
            save_set_point(directory, degrees)?;
            format!("set to {degrees}")
        }
        _ => "refused: the set point must be a number from 5 to 30".to_owned(),
    };
    println!("{response}");
    // One write marks the command as used and puts the reply, so there is exactly one reply.
    device.answer(&[command.uid], command.reply(response).into_iter().collect()).await?;
    Ok(())
}

/// Saves the set point for the control loop. After a power failure the file has either the old or the new
/// value.
fn save_set_point(directory: &Path, degrees: f32) -> io::Result<()> {
    let new = directory.join("set-point.new");
    let mut file = File::create(&new)?;
    write!(file, "{degrees}")?;
    file.sync_all()?;
    fs::rename(new, directory.join("set-point"))?;
    File::open(directory)?.sync_all()
}
