//! The console's static files, compiled into the binary.

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// The content type and body of the file at a request path.
pub(crate) fn asset(path: &str) -> Option<(&'static str, &'static str)> {
    if path == "/" {
        return Some((HTML, include_str!("assets/index.html")));
    }
    Some(match path.strip_prefix("/assets/")? {
        "api.js" => (JAVASCRIPT, include_str!("assets/api.js")),
        "axis.js" => (JAVASCRIPT, include_str!("assets/axis.js")),
        "brokers.js" => (JAVASCRIPT, include_str!("assets/brokers.js")),
        "console.css" => (CSS, include_str!("assets/console.css")),
        "dom.js" => (JAVASCRIPT, include_str!("assets/dom.js")),
        "format.js" => (JAVASCRIPT, include_str!("assets/format.js")),
        "groups.js" => (JAVASCRIPT, include_str!("assets/groups.js")),
        "health.js" => (JAVASCRIPT, include_str!("assets/health.js")),
        "icon.svg" => (SVG, include_str!("assets/icon.svg")),
        "main.js" => (JAVASCRIPT, include_str!("assets/main.js")),
        "mirror.js" => (JAVASCRIPT, include_str!("assets/mirror.js")),
        "operations.js" => (JAVASCRIPT, include_str!("assets/operations.js")),
        "partition.js" => (JAVASCRIPT, include_str!("assets/partition.js")),
        "payload.js" => (JAVASCRIPT, include_str!("assets/payload.js")),
        "records.js" => (JAVASCRIPT, include_str!("assets/records.js")),
        "route.js" => (JAVASCRIPT, include_str!("assets/route.js")),
        "sparkline.js" => (JAVASCRIPT, include_str!("assets/sparkline.js")),
        "theme.js" => (JAVASCRIPT, include_str!("assets/theme.js")),
        "timeline.js" => (JAVASCRIPT, include_str!("assets/timeline.js")),
        "topic-records.js" => (JAVASCRIPT, include_str!("assets/topic-records.js")),
        "topics.js" => (JAVASCRIPT, include_str!("assets/topics.js")),
        "traffic.js" => (JAVASCRIPT, include_str!("assets/traffic.js")),
        "transactions.js" => (JAVASCRIPT, include_str!("assets/transactions.js")),
        "widgets.js" => (JAVASCRIPT, include_str!("assets/widgets.js")),
        _ => return None,
    })
}
