//! A till that records each request once and replies: `till ADDRESSES DEVICE_ID DIRECTORY`.
use mqe_device::{Device, DeviceOptions, ForwardProxy, StateLocation};
use std::{env, fs, io::Write, path::Path, time::Duration};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, addresses, id, directory] = &Vec::from_iter(env::args())[..] else { Err("needs 3 arguments")? };
    let mut options = DeviceOptions::new(addresses, id.parse()?);
    options.place = StateLocation::Directory(directory.into());
    options.token = env::var("MQE_TOKEN")?.into();
    let mut device = Device::builder(options).proxy(ForwardProxy::from_env("MQE_PROXY")?).open().await?;
    let path = Path::new(directory).join("ledger");
    let mut ledger = fs::File::options().create(true).append(true).open(&path)?;
    loop {
        let Some(request) = device.next(Duration::from_secs(60)).await? else { continue };
        let body = String::from_utf8_lossy(&request.message.payload);
        let line = format!("{}\t{body:?}\t{:?}\n", request.uid, request.text_property("shop").unwrap_or(""));
        // After a crash or a full disk, the ledger may already end with this line, or with a part of it.
        let old = if request.again { fs::read(&path)? } else { Vec::new() };
        let written = (0..=line.len()).rfind(|&end| old.ends_with(&line.as_bytes()[..end])).unwrap_or(0);
        ledger.write_all(&line.as_bytes()[written..])?;
        ledger.sync_data()?;
        let mut puts = Vec::from_iter(request.reply(format!("done {body}")));
        puts.extend(request.wants_result().then(|| request.applied()));
        device.answer(&[request.uid], puts).await?;
        println!("{:?}", device.flush(Duration::ZERO).await?.outcomes);
    }
}
