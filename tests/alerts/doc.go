// Package alerts tests the alert rules and the dashboard in deploy: every metric that they name exists, every alert leads
// to a section of the docs, and the rules find the failures that they are for.
//
// The folder testdata has metrics of a real cluster, recorded while it broke. "make run NAME=alerts-recorded" records
// them anew. A file has one line for each series. Its values are in promtool's notation, one for every 5 seconds.
// Values that are timestamps count from the beginning of the recording.
package alerts
