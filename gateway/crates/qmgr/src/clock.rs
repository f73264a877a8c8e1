//! Formats milliseconds since 1970 as MQ dates and times. Reads no clock.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use mq_wire::Chars;

/// Converts to GMT. Times after the year 9999 are clamped.
fn to_gmt(wall_ms: u64) -> DateTime {
    let timestamp = i64::try_from(wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    Offset::UTC.to_datetime(timestamp.unwrap_or(Timestamp::MAX))
}

/// Returns PutDate and PutTime in GMT, as `YYYYMMDD` and `HHMMSSTH`.
pub fn put_date_time(wall_ms: u64) -> (Chars<8>, Chars<8>) {
    let at = to_gmt(wall_ms);
    (
        digits([at.year() / 100, at.year(), at.month().into(), at.day().into()]),
        digits([at.hour().into(), at.minute().into(), at.second().into(), at.millisecond() / 10]),
    )
}

/// Formats the last two digits of each number. Runs for every put, so it does not allocate.
fn digits(numbers: [i16; 4]) -> Chars<8> {
    let pairs = numbers.map(|number| [number / 10, number]);
    Chars::from_bytes(std::array::from_fn(|at| b'0' + (pairs[at / 2][at % 2] % 10) as u8))
}

/// Returns the date and time in the format of object definitions, `YYYY-MM-DD` and `HH.MM.SS`.
pub(crate) fn definition_date_time(wall_ms: u64) -> (String, String) {
    let at = to_gmt(wall_ms);
    (at.date().to_string(), format!("{:02}.{:02}.{:02}", at.hour(), at.minute(), at.second()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_dates_and_times() {
        let check = |wall_ms: u64, date: &str, time: &str| {
            let (put_date, put_time) = put_date_time(wall_ms);
            assert_eq!((put_date.text(), put_time.text()), (date.to_owned(), time.to_owned()), "{wall_ms}");
        };
        check(0, "19700101", "00000000");
        check(86_399_999, "19700101", "23595999");
        check(951_782_400_000, "20000229", "00000000");
        check(951_868_800_000, "20000301", "00000000");
        check(1_709_164_800_000, "20240229", "00000000");
        check(1_735_689_599_990, "20241231", "23595999");
        check(1_735_689_600_000, "20250101", "00000000");
        check(4_107_542_400_000, "21000301", "00000000");
        assert_eq!(definition_date_time(951_782_400_000), ("2000-02-29".to_owned(), "00.00.00".to_owned()));
    }

    #[test]
    fn dates_increase_with_each_day() {
        let mut last = String::new();
        for day in 0..60_000_u64 {
            let (date, _) = put_date_time(day * 86_400_000);
            assert!(date.text() > last, "{date} after {last}");
            last = date.text();
        }
    }
}
