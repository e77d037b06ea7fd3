//! Looks up AWS settings in the variables, then in the credentials file, then in the configuration.

use std::path::{Path, PathBuf};
use std::{env, fs};

use ringwood_api::text::{self, ENCODINGS};

use super::ini::{self, Section, Sections};
use crate::backup::target::variables::Variables;

/// The variables and the selected profile.
pub(super) struct Settings<'a> {
    pub(super) variables: &'a Variables,
    /// The sections that define the profile. An earlier one takes precedence.
    pub(super) sections: Vec<Section>,
    /// The `services` section that the profile names.
    pub(super) services: Section,
}

impl<'a> Settings<'a> {
    pub(super) fn load(variables: &'a Variables) -> Result<Self, String> {
        let credentials = read_sections(
            variables,
            "AWS_SHARED_CREDENTIALS_FILE",
            "~/.aws/credentials",
        )?;
        let config = read_sections(variables, "AWS_CONFIG_FILE", "~/.aws/config")?;
        Self::new(variables, credentials, config)
    }

    pub(super) fn new(
        variables: &'a Variables,
        mut credentials: Sections,
        mut config: Sections,
    ) -> Result<Self, String> {
        let selected = variables
            .get("AWS_PROFILE")
            .or(variables.get("AWS_DEFAULT_PROFILE"));
        let name = selected.unwrap_or("default");
        let sections = [
            credentials.remove(name),
            config.remove(&format!("profile {name}")),
            config.remove("default").filter(|_| name == "default"),
        ];
        let mut settings = Self {
            variables,
            sections: sections.into_iter().flatten().collect(),
            services: Section::new(),
        };
        if selected.is_some() && settings.sections.is_empty() {
            return Err(format!(
                "AWS_PROFILE or AWS_DEFAULT_PROFILE names the profile {name:?}, which is in no AWS file"
            ));
        }
        if let Some(name) = settings
            .profile("services")
            .map(|name| format!("services {name}"))
        {
            let services = config
                .remove(&name)
                .filter(|all| !all.contains_key("endpoint_url"));
            settings.services = services.ok_or_else(|| {
                format!("the AWS profile needs a section [{name}], with each endpoint_url indented below its service")
            })?;
        }
        Ok(settings)
    }

    /// Returns a setting from the variable `AWS_NAME`, or else from the profile.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(&variable(name)).or(self.profile(name))
    }

    pub(super) fn profile(&self, name: &str) -> Option<&str> {
        self.sections
            .iter()
            .find_map(|section| section.get(name))
            .map(String::as_str)
    }

    /// Returns a setting that must be one of `choices`, in any case.
    pub(super) fn choice(
        &self,
        name: &str,
        choices: &[&'static str],
    ) -> Result<Option<&'static str>, String> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        match choices.iter().find(|one| one.eq_ignore_ascii_case(value)) {
            Some(&choice) => Ok(Some(choice)),
            None => Err(format!(
                "{} must be {}",
                self.source(name),
                choices.join(" or ")
            )),
        }
    }

    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        Ok(self
            .choice(name, &["true", "false"])?
            .map(|value| value == "true"))
    }

    /// Names the place that sets `name`, for an error.
    pub(super) fn source(&self, name: &str) -> String {
        match self.variables.get(&variable(name)) {
            Some(_) => variable(name),
            None => format!("{name} in the AWS profile"),
        }
    }

    /// Returns the region, which becomes part of a header and of a host name.
    pub(super) fn region(&self) -> Result<&str, String> {
        let region = self
            .variables
            .get("AWS_REGION")
            .or(self.variables.get("AWS_DEFAULT_REGION"));
        let region = region.or(self.profile("region")).unwrap_or("us-east-1");
        match region.chars().all(|one| one.is_ascii_alphanumeric() || "-_.".contains(one)) {
            true => Ok(region),
            false => Err("AWS_REGION or the profile's region contains a space, a quote or another invalid character".to_owned()),
        }
    }

    /// Returns the credentials in the profile.
    pub(super) fn secrets(&self) -> Vec<String> {
        let secrets = self
            .sections
            .iter()
            .flatten()
            .filter(|(name, _)| name.starts_with("aws_"));
        secrets.map(|(_, value)| value.clone()).collect()
    }
}

fn variable(setting: &str) -> String {
    format!("AWS_{}", setting.to_uppercase())
}

/// Reads the file that `variable` names, or else the `default` one, which may be missing.
fn read_sections(variables: &Variables, variable: &str, default: &str) -> Result<Sections, String> {
    let named = variables.get(variable);
    let path = expand(named.unwrap_or(default));
    if named.is_none() && !path.exists() {
        return Ok(Sections::new());
    }
    let bytes = read(variable, &path)?;
    let not_text = || format!("{} is not {ENCODINGS}; save it as UTF-8", path.display());
    ini::parse(&text::decode(&bytes).ok_or_else(not_text)?).map_err(|line| {
        format!(
            "line {line} of {} must be a [section], or a `name = value` below one",
            path.display()
        )
    })
}

/// Replaces a leading `~` with the home directory.
pub(super) fn expand(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => path.into(),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the file is not part of the store"
)]
pub(super) fn read(subject: &str, path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("cannot read {subject} ({}): {error}", path.display()))
}
