//! Shortens a Python or JavaScript traceback to the frames of the user's code.

/// Path fragments that identify a stack frame in Danube's worker libraries or in Node.js.
const RUNTIME_PATHS: [&str; 4] = ["/danube_tasks/", "/danube-tasks/", "(node:", " node:"];
/// Path fragments that identify a stack frame in an installed package.
const PACKAGE_PATHS: [&str; 3] = ["/site-packages/", "/dist-packages/", "/node_modules/"];
const STANDARD_LIBRARY_PATH: &str = "/lib/python3";

/// Whose code a stack frame is in, ordered from the most to the least useful for debugging.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    User,
    Package,
    Runtime,
}

/// Returns a line's indentation, which has bars in a Python exception group.
fn margin(line: &str) -> &str {
    &line[..line.len() - line.trim_start_matches([' ', '|']).len()]
}

/// Returns whose code a stack frame is in, or `None` if `line` is not the first line of a frame.
fn origin(line: &str) -> Option<Origin> {
    let text = &line[margin(line).len()..];
    if text == line || !(text.starts_with("File \"") || text.starts_with("at ")) {
        return None;
    }
    let has_any = |paths: &[&str]| paths.iter().any(|path| text.contains(path));
    Some(if has_any(&RUNTIME_PATHS) {
        Origin::Runtime
    } else if has_any(&PACKAGE_PATHS) {
        Origin::Package
    } else if text.contains(STANDARD_LIBRARY_PATH) {
        Origin::Runtime
    } else {
        Origin::User
    })
}

/// Collapses each run of library frames into one line. If no frame is recognized as the user's, the
/// frames of installed packages are kept, because the application must be such a package.
pub fn user_frames(traceback: &str) -> String {
    let shown = traceback.lines().filter_map(origin).min();
    let mut lines = traceback.lines().peekable();
    let mut kept = Vec::new();
    while let Some(line) = lines.next() {
        if origin(line) <= shown {
            kept.push(line.to_owned());
            continue;
        }
        let indent = margin(line);
        let mut frames = 1;
        while let Some(next) = lines.next_if(|next| match origin(next) {
            None => margin(next).len() > indent.len(),
            frame => frame > shown,
        }) {
            frames += usize::from(origin(next).is_some());
        }
        let plural = if frames == 1 { "" } else { "s" };
        kept.push(format!("{indent}… {frames} library frame{plural}"));
    }
    kept.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PYTHON: &str = r#"Traceback (most recent call last):
  File "/v/lib/python3.12/site-packages/danube_tasks/_run.py", line 1, in run
    return await call()
           ^^^^^^^^^^^^
  File "/usr/lib/python3.12/asyncio/threads.py", line 2, in to_thread
  File "/app/shop.py", line 3, in charge
    post(url)
  File "/v/lib/python3.12/site-packages/httpx/_api.py", line 4, in post
    raise error
ConnectError: refused"#;

    #[test]
    fn library_frames_are_counted_and_left_out() {
        assert_eq!(
            Vec::from_iter(user_frames(PYTHON).lines()),
            [
                "Traceback (most recent call last):",
                "  … 2 library frames",
                "  File \"/app/shop.py\", line 3, in charge",
                "    post(url)",
                "  … 1 library frame",
                "ConnectError: refused",
            ]
        );
        assert_eq!(
            user_frames("Error: no\n    at f (node:net:1:2)\n    at pay (/app/shop.js:3:4)"),
            "Error: no\n    … 1 library frame\n    at pay (/app/shop.js:3:4)"
        );
    }

    #[test]
    fn an_installed_application_and_other_text_stay() {
        let installed = user_frames(&PYTHON.replace("/app/", "/v/lib/python3.12/site-packages/"));
        assert!(installed.contains("shop.py") && !installed.contains("_run.py"), "{installed}");
        for text in ["", "é\n |", "Error: no\n    at f (node:net:1:2)"] {
            assert_eq!(user_frames(text), text);
        }
    }
}
