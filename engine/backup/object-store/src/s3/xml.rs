//! The XML documents of S3.

use roxmltree::{Document, Node};

use crate::object::Object;

/// The parser recurses into elements. S3's documents nest four levels deep.
const DEPTH_MAX: usize = 32;

/// One response to `ListObjectsV2`, with full keys.
pub(crate) struct Page {
    pub(crate) objects: Vec<Object>,
    pub(crate) next_token: Option<String>,
}

fn parse<'a>(body: &'a [u8], root: &str) -> Option<Document<'a>> {
    // S3 sends white space while it completes a multipart upload.
    let text = str::from_utf8(body).ok()?.trim_start();
    let mut depth = 0_usize;
    for tag in text.split('<').skip(1) {
        if tag.starts_with('/') {
            depth = depth.saturating_sub(1);
        } else if !tag.split('>').next()?.ends_with('/') {
            depth = Some(depth + 1).filter(|depth| *depth <= DEPTH_MAX)?;
        }
    }
    let document = Document::parse(text).ok()?;
    (document.root_element().tag_name().name() == root).then_some(document)
}

fn child<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let mut children = node.children();
    children
        .find(|child| child.tag_name().name() == name)?
        .text()
}

/// The text of an element directly below the root element.
pub(crate) fn field(body: &[u8], root: &str, name: &str) -> Option<String> {
    child(parse(body, root)?.root_element(), name).map(str::to_owned)
}

/// The code of an error document.
pub(crate) fn error(body: &[u8]) -> Option<String> {
    field(body, "Error", "Code")
}

pub(crate) fn listing(body: &[u8]) -> Option<Page> {
    let document = parse(body, "ListBucketResult")?;
    let root = document.root_element();
    let mut objects = Vec::new();
    for entry in root.children() {
        if entry.tag_name().name() == "Contents" {
            objects.push(Object {
                key: child(entry, "Key")?.to_owned(),
                bytes: child(entry, "Size")?.parse().ok()?,
            });
        }
    }
    let next_token = match child(root, "IsTruncated") {
        Some("true") => Some(child(root, "NextContinuationToken")?.to_owned()),
        _ => None,
    };
    Some(Page {
        objects,
        next_token,
    })
}

/// The body of `CompleteMultipartUpload`.
pub(crate) fn completion(etags: &[String]) -> String {
    let parts = String::from_iter(etags.iter().zip(1..).map(|(etag, number)| {
        let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
    }));
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}
