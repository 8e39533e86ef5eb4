name: Bug report
description: Something fails, hangs or gives a wrong result.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Remove tokens and keys from everything that you paste. To report a vulnerability, follow SECURITY.md instead.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Include what you expected instead.
    validations:
      required: true
  - type: textarea
    id: reproduction
    attributes:
      label: Steps to reproduce
      description: The exact command, the job spec, and a small script if the job has one.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Environment
      description: The output of `convoy --version` and `convoy doctor`.
      render: text
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Job details
      description: The output of `convoy describe JOB`, and the end of `convoy logs JOB`.
      render: text
