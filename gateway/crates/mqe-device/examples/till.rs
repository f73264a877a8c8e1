//! A till that records each request once and replies: `till ADDRESSES DEVICE_ID DIRECTORY`.
use mqe_device::{Device, DeviceOptions, StateLocation};
use std::{env, fs, io::Write, path::Path, time::Duration};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, addresses, id, directory] = &Vec::from_iter(env::args())[..] else { Err("needs 3 arguments")? };
    let mut options = DeviceOptions::new(addresses, id.parse()?);
    options.place = StateLocation::Directory(directory.into());
    options.token = env::var("MQE_TOKEN")?.into();
    let mut device = Device::open(options).await?;
    let path = Path::new(directory).join("ledger");
    let mut ledger = fs::File::options().create(true).append(true).open(&path)?;
    loop {
        let Some(request) = device.next(Duration::from_secs(60)).await? else { continue };
        let body = String::from_utf8_lossy(&request.message.payload);
        let line = format!("{}\t{body:?}\t{:?}\n", request.uid, request.text_property("shop").unwrap_or(""));
        // After a crash, the ledger may already have the line with this uid.
        if !(request.again && fs::read_to_string(&path)?.contains(&line)) {
            ledger.write_all(line.as_bytes())?;
        }
        ledger.sync_data()?;
        let mut puts = Vec::from_iter(request.reply(format!("done {body}")));
        puts.extend(request.wants_result().then(|| request.applied()));
        device.answer(&[request.uid], puts).await?;
        println!("{:?}", device.flush(Duration::ZERO).await?.outcomes);
    }
}
