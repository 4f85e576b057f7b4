//! Reads a cookie from the `Cookie` fields of an HTTP request.

/// Returns the value of the first cookie called `name`, unless that value is not UTF-8.
///
/// Pass every `Cookie` field of the request: over HTTP/2, browsers send each cookie in a field of
/// its own. The fields are bytes, because another application on the same host can set a cookie
/// that is not text.
pub fn find<'a>(fields: impl IntoIterator<Item = &'a [u8]>, name: &str) -> Option<&'a str> {
    let value = fields
        .into_iter()
        .flat_map(|field| field.split(|byte| *byte == b';'))
        .find_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
    str::from_utf8(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(fields: &[&'static [u8]]) -> Option<&'static str> {
        find(fields.iter().copied(), "token")
    }

    #[test]
    fn a_cookie_is_found_in_any_field() {
        assert_eq!(token(&[b"theme=dark; token=a=b; name=ann"]), Some("a=b"));
        assert_eq!(token(&[b"theme=dark", b"token=a", b"name=ann"]), Some("a"));
        assert_eq!(token(&[b"token=first", b"token=second"]), Some("first"));
        assert_eq!(token(&[b"tokens=a; my-token=b; token", b""]), None);
    }

    #[test]
    fn the_cookies_of_other_applications_hide_none() {
        assert_eq!(token(&[b"city=K\xc3\xb6ln; raw=\xff; token=a"]), Some("a"));
        assert_eq!(token(&[b"token=\xff"]), None);
    }
}
