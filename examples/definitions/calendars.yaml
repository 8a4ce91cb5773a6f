# yaml-language-server: $schema=../../docs/reference/definitions.schema.json
kind: calendar
name: business-days
time_zone: Europe/Berlin
weekdays: [mon-fri]
except_dates: [01-01, 05-01, 10-03, 12-25, 12-26]
