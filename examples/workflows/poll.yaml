# Posts a job to an HTTP service, and polls it until it has ended. It needs no worker: put in your service's URL.
# The service answers `POST /jobs` with {"id": ...}, and `GET /jobs/ID` with {"state": ..., "result": ...}.
name: poll
payload: {report: sales}
target:
  workflow:
    steps:
      submit:
        target:
          http: {url: "https://reports.example.com/jobs", capture: true}
      wait:
        needs: [submit]
        target:
          http: {url: "https://reports.example.com/jobs/{{ payload.id }}", method: GET, templates: true, capture: true}
        with: {id: steps.submit.output.id}
        repeat:
          until: output.state in ['done', 'failed']
          fail_unless: output.state == 'done'
          every: 5s
          max: 120
    output: steps.wait.output.result
