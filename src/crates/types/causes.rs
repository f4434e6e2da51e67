use std::error::Error;

/// Formats an error and its causes on one line. A cause that the error message already contains is not repeated.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    enum SampleError {
        #[error("disk full")]
        Cause,
        #[error("cannot write: {0}")]
        WithCauseInMessage(#[source] Box<SampleError>),
        #[error("cannot start")]
        WithoutCauseInMessage(#[source] Box<SampleError>),
    }

    #[test]
    fn each_cause_appears_once() {
        let printed = SampleError::WithCauseInMessage(Box::new(SampleError::Cause));
        assert_eq!(with_causes(&printed), "cannot write: disk full");
        assert_eq!(
            with_causes(&SampleError::WithoutCauseInMessage(Box::new(printed))),
            "cannot start: cannot write: disk full"
        );
    }
}
