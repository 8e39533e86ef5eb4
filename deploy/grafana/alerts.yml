# What somebody should look at soon. Figures of jobs and nodes come from the coordinator that leads, so that each rule joins what all of them say.
groups:
  - name: convoy
    rules:
      - alert: ConvoyHasNoLeader
        expr: (sum(convoy_coordinator_leads) or vector(0)) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No coordinator leads
          description: >-
            Most coordinators are away or can't reach each other. Jobs train on, but none begins and no lost worker is replaced.
            `convoy cluster status` says who is missing.

      - alert: ConvoyJobFailed
        expr: increase(max by (state) (convoy_jobs_ended_total{state="failed"})[10m:]) > 0
        labels: { severity: warning }
        annotations:
          summary: A job failed in the last ten minutes
          description: "`convoy ps --all` lists it with the reason, `convoy resume JOB` continues it."

      - alert: ConvoyNodeLost
        expr: max(convoy_nodes{state="lost"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Lost nodes: {{ $value }}"
          description: "`convoy nodes` says which. `convoy forget NODE` takes one off the list that is gone for good."

      - alert: ConvoyGoodputLow
        expr: max by (job) (convoy_job_productive_ratio{period="recent"} or convoy_job_goodput_ratio unless on (job) convoy_job_productive_ratio) < 0.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} makes {{ $value | humanizePercentage }} of what it could"
          description: "`convoy describe {{ $labels.job }}` says where the time goes, and what to do about the largest loss."

      - alert: ConvoyCheckpointsNotWritten
        expr: max by (job) (convoy_job_cannot_save) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} can't write its checkpoints"
          description: "`convoy describe {{ $labels.job }}` says which disk is full or missing. The job trains on, and would go back far if it lost its workers."

      - alert: ConvoyNodeWarnings
        expr: max(convoy_node_warnings) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A checkpoint lacks its second copy, or a worker is slow"
          description: "`convoy nodes` says where, and `convoy ps --all` why."
