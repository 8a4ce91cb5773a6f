//! Recognizes the schedules of Amazon EventBridge, so that their error shows the same schedule in our syntax.

use campanile_model::Rejection;

use super::syntax::invalid;

/// EventBridge counts weekdays from 1 for Sunday.
const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/// Returns the error for an invalid expression that is in EventBridge's syntax.
pub(super) fn hint(expression: &str) -> Option<Rejection> {
    let inside = |name: &str| expression.strip_prefix(name)?.strip_prefix('(')?.strip_suffix(')');
    let ours = match inside("rate") {
        Some(rate) => {
            let (count, unit) = rate.trim().split_once(' ')?;
            format!("the `every` schedule {count}{}", unit.trim().get(..1)?)
        }
        None => format!("the expression {:?}", translate(inside("cron").unwrap_or(expression))?),
    };
    Some(invalid(format!("{expression:?} is in the syntax of Amazon EventBridge; write {ours}")))
}

fn translate(expression: &str) -> Option<String> {
    let fields: Vec<&str> = expression.split_ascii_whitespace().collect();
    let [minute, hour, day, month, weekday, year] = fields[..] else { return None };
    if day != "?" && weekday != "?" {
        return None;
    }
    let weekday: Vec<String> = weekday.split(',').map(with_names).collect();
    let five = format!("{minute} {hour} {day} {month} {}", weekday.join(",")).replace('?', "*");
    Some(if year == "*" { five } else { format!("0 {five} {year}") })
}

/// Replaces the numbers of weekdays in an element such as `2-6` or `6#3`.
fn with_names(element: &str) -> String {
    let (days, rest) = element.split_at(element.find(['#', '/']).unwrap_or(element.len()));
    WEEKDAYS.iter().zip('1'..).fold(days.to_owned(), |days, (name, number)| days.replace(number, name)) + rest
}

#[cfg(test)]
mod tests {
    use campanile_model::Dst;

    use crate::cron::Cron;

    #[test]
    fn the_error_shows_the_schedule_in_our_syntax() {
        for (theirs, ours) in [
            ("cron(0 12 ? * MON-FRI *)", "\"0 12 * * MON-FRI\""),
            ("0 12 ? * 2-6 *", "\"0 12 * * MON-FRI\""),
            ("cron(15 10 ? * 6#3 2030)", "\"0 15 10 * * FRI#3 2030\""),
            ("cron(0/5 8 1 * ? *)", "\"0/5 8 1 * *\""),
            ("rate(5 minutes)", "`every` schedule 5m"),
        ] {
            let message = Cron::compile(theirs, "UTC", Dst::default(), 0).unwrap_err().message;
            assert!(message.contains("EventBridge") && message.ends_with(ours), "{message}");
        }
    }
}
