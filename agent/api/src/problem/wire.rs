//! The JSON form in which processes and nodes exchange problems. They may belong to adjacent releases.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use super::field::sanitize_json;
use super::{Code, Details, Problem, Severity, Subject};

#[derive(Serialize, Deserialize)]
struct Wire {
    code: String,
    severity: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// `null` if the details were too long to be sent.
    #[serde(default)]
    details: Value,
}

impl Details {
    /// Returns the fields as a JSON object.
    pub fn to_json(&self) -> Value {
        self.fields()
            .into_iter()
            .map(|(name, field)| (name.to_owned(), field.to_json()))
            .collect::<Map<_, _>>()
            .into()
    }

    fn to_bounded_json(&self) -> Option<Value> {
        let fields =
            self.fields().into_iter().map(|(name, field)| Some((name.to_owned(), field.to_bounded_json()?)));
        fields.collect::<Option<Map<_, _>>>().map(Value::from)
    }
}

impl Problem {
    /// Returns one line of a peer report. Long texts are truncated. If a command is too long, only the code
    /// and the subject are sent.
    pub fn to_report_line(&self) -> String {
        let wire = self.to_wire(self.details.to_bounded_json().unwrap_or_default());
        serde_json::to_string(&wire).unwrap_or_default()
    }

    /// Parses one line of a peer report. Returns `None` if the line is not a problem.
    pub fn from_report_line(line: &str) -> Option<Self> {
        let mut json: Value = serde_json::from_str(line).ok()?;
        sanitize_json(&mut json);
        Self::deserialize(json).ok()
    }

    fn to_wire(&self, details: Value) -> Wire {
        let Subject { node, group } = self.subject.clone();
        Wire {
            code: self.code().word().to_owned(),
            severity: self.severity.word().to_owned(),
            node,
            group,
            details,
        }
    }
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_wire(self.details.to_json()).serialize(serializer)
    }
}

/// A code or details that this release cannot read become [`Code::DetailsUnavailable`], with the sender's severity.
impl<'de> Deserialize<'de> for Problem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Wire { code, severity, node, group, details } = Wire::deserialize(deserializer)?;
        let known = Code::from_word(&code)
            .filter(|_| details.is_object())
            .and_then(|code| Details::from_json(code, &details));
        let mut problem = Self::from(known.unwrap_or(Details::DetailsUnavailable { code }));
        if problem.code() == Code::DetailsUnavailable {
            problem.severity = Severity::from_word(&severity).unwrap_or(Severity::Warning);
        }
        problem.subject = Subject { node, group };
        Ok(problem)
    }
}
