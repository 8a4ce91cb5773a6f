//! Makes JSON fit into a payload by cutting its long arrays.

/// Returns the JSON with all arrays cut to the greatest length at which it has at most `max` bytes, and whether any was
/// cut. Returns `None` if it is too long even with empty arrays. `json` must be valid.
pub fn fit(json: &[u8], max: usize) -> Option<(Vec<u8>, bool)> {
    if let Some(whole) = cut(json, usize::MAX, max) {
        return Some((whole, false));
    }
    // An item takes at least two bytes.
    let mut best = cut(json, 0, max)?;
    let mut fits = 0;
    let mut too_long = max / 2 + 1;
    while too_long - fits > 1 {
        let length = fits.midpoint(too_long);
        match cut(json, length, max) {
            Some(shorter) => {
                best = shorter;
                fits = length;
            }
            None => too_long = length,
        }
    }
    Some((best, true))
}

/// Copies JSON without its whitespace, and with at most `length` items in each array. Gives up beyond `max` bytes.
fn cut(json: &[u8], length: usize, max: usize) -> Option<Vec<u8>> {
    // For each open array, the position of its current item. `None` for an object.
    let mut out = Vec::new();
    let mut open = Vec::<Option<usize>>::new();
    // The depth of the array whose remaining items are being left out.
    let mut full_at = None;
    let mut in_string = false;
    let mut is_escaped = false;
    for &byte in json {
        let mut is_copied = full_at.is_none();
        match byte {
            _ if in_string => {
                in_string = is_escaped || byte != b'"';
                is_escaped = !is_escaped && byte == b'\\';
            }
            b'"' => in_string = true,
            b'{' => open.push(None),
            b'[' => {
                open.push(Some(0));
                full_at = full_at.or((length == 0).then_some(open.len()));
            }
            b'}' | b']' => {
                is_copied |= full_at.take_if(|depth| *depth == open.len()).is_some();
                open.pop();
            }
            b',' if let Some(Some(position)) = open.last_mut() => {
                *position += 1;
                if *position == length && is_copied {
                    full_at = Some(open.len());
                    is_copied = false;
                }
            }
            _ => is_copied &= !byte.is_ascii_whitespace(),
        }
        out.extend(is_copied.then_some(byte));
        if out.len() > max {
            return None;
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_are_cut_as_little_as_possible() {
        let json = br#"{"a": [[1, 2, 3], "], \"[", {"b": [4]}, 5], "n": 1.10}"#;
        let fitted = |max| fit(json, max).map(|(json, is_cut)| (String::from_utf8(json).unwrap(), is_cut));
        assert_eq!(fitted(46), Some((r#"{"a":[[1,2,3],"], \"[",{"b":[4]},5],"n":1.10}"#.into(), false)));
        assert_eq!(fitted(44), Some((r#"{"a":[[1,2,3],"], \"[",{"b":[4]}],"n":1.10}"#.into(), true)));
        assert_eq!(fitted(40), Some((r#"{"a":[[1,2],"], \"["],"n":1.10}"#.into(), true)));
        assert_eq!(fitted(17), Some((r#"{"a":[],"n":1.10}"#.into(), true)));
        assert_eq!(fitted(16), None);
    }
}
