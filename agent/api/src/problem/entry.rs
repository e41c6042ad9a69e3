//! The row type of the problem table, and the macro that generates `Code` and `Details` from it.

agent_common::word_enums! {
    #[derive(PartialOrd, Ord)]
    pub enum Severity {
        /// Needs no action. It is not counted as a problem.
        Info => "info",
        /// Clients are served, but redundancy or safety is reduced.
        Warning => "warning",
        /// Clients are not served, this node has no quorum, or two hosts have one ID.
        Critical => "critical",
    }
}

/// The notification (`[[notice]]`) that a problem triggers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notify {
    /// The problem is planned or transient, or its consequence notifies.
    Never,
    /// All nodes raise an alarm for the subject, and one of them sends it.
    Cluster,
    /// The reporter raises and sends the alarm. The template gives its name.
    Local(&'static str),
    /// No problem notifies while this one exists.
    MutesAll,
}

/// The loss that a problem causes. A reload or an upgrade is rolled back if it adds one with an impact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// A node, a vote or the quorum.
    Membership,
    /// The service of a group.
    Service,
    /// A node that could take a group over.
    Standby,
}

/// One row of the table, whose codes have the type `Code`. `template.rs` describes the syntax of the texts.
#[derive(Debug)]
pub struct Entry<Code: 'static> {
    pub severity: Severity,
    pub message: &'static str,
    pub remedy: &'static str,
    /// Text that is appended to the message of the cause that hides this problem.
    pub as_effect: &'static str,
    pub notify: Notify,
    pub impact: Option<Impact>,
    /// Whether the reporter sends the problem to its peers, which cannot observe it.
    pub is_shared: bool,
    /// Whether clients would miss something after a failover to the subject. It is tried nevertheless.
    pub is_obstacle: bool,
    explains: &'static [&'static [Code]],
}

pub(super) const fn info<Code>(message: &'static str) -> Entry<Code> {
    Entry::new(Severity::Info, message)
}

pub(super) const fn warning<Code>(message: &'static str) -> Entry<Code> {
    Entry::new(Severity::Warning, message)
}

pub(super) const fn critical<Code>(message: &'static str) -> Entry<Code> {
    Entry::new(Severity::Critical, message)
}

impl<Code> Entry<Code> {
    const fn new(severity: Severity, message: &'static str) -> Self {
        Self {
            severity,
            message,
            remedy: "",
            as_effect: "",
            notify: Notify::Never,
            impact: None,
            is_shared: false,
            is_obstacle: false,
            explains: &[],
        }
    }

    pub(super) const fn remedy(self, remedy: &'static str) -> Self {
        Self { remedy, ..self }
    }

    pub(super) const fn effect(self, as_effect: &'static str) -> Self {
        Self { as_effect, ..self }
    }

    pub(super) const fn notifies(self) -> Self {
        Self { notify: Notify::Cluster, ..self }
    }

    pub(super) const fn notifies_locally(self, alarm: &'static str) -> Self {
        Self { notify: Notify::Local(alarm), ..self }
    }

    pub(super) const fn mutes_all(self) -> Self {
        Self { notify: Notify::MutesAll, ..self }
    }

    pub(super) const fn costs(self, impact: Impact) -> Self {
        Self { impact: Some(impact), ..self }
    }

    pub(super) const fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    pub(super) const fn obstacle(self) -> Self {
        Self { is_obstacle: true, ..self }
    }

    pub(super) const fn explains(self, explains: &'static [&'static [Code]]) -> Self {
        Self { explains, ..self }
    }

    /// Returns the codes that a problem of this kind hides, if their subjects overlap.
    pub fn explained(&self) -> impl Iterator<Item = Code>
    where
        Code: Copy,
    {
        self.explains.iter().copied().flatten().copied()
    }
}

/// Defines `Code` and `Details` from the table. A row's doc comment is its text in the reference.
macro_rules! problems {
    ($($(#[doc = $help:literal])+ $name:ident = $word:literal { $($field:ident: $type:ty),* } => $entry:expr;)+) => {
        agent_common::word_enums! {
            /// The kind of a problem. Its word never changes. Causes sort before their effects.
            #[derive(PartialOrd, Ord)]
            pub enum Code { $($(#[doc = $help])+ $name => $word),+ }
        }

        /// A code with its details. The field names are keys in `status --json`.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Details {
            $($name { $($field: $type),* }),+
        }

        impl Code {
            pub const fn entry(self) -> &'static Entry<Self> {
                match self { $(Self::$name => &const { $entry }),+ }
            }

            pub(super) const fn help(self) -> &'static str {
                match self { $(Self::$name => concat!($($help, "\n"),+)),+ }
            }

            #[cfg(test)]
            pub(super) const fn field_names(self) -> &'static [&'static str] {
                match self { $(Self::$name => &[$(stringify!($field)),*]),+ }
            }
        }

        impl Details {
            pub const fn code(&self) -> Code {
                match self { $(Self::$name { .. } => Code::$name),+ }
            }

            pub(super) fn fields(&self) -> Vec<(&'static str, &dyn Field)> {
                match self {
                    $(Self::$name { $($field),* } => vec![$((stringify!($field), $field as &dyn Field)),*]),+
                }
            }

            /// Returns `None` if a field is missing or has another type. Unknown fields are skipped.
            pub(super) fn from_json(code: Code, json: &serde_json::Value) -> Option<Self> {
                Some(match code {
                    $(Code::$name => Self::$name { $($field: Field::from_json(&json[stringify!($field)])?),* }),+
                })
            }
        }
    };
}

pub(super) use problems;
