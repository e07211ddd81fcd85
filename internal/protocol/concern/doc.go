// Package concern names what can be wrong with a cluster. Nodes report some concerns, and report.Judge finds the others.
//
// A concern is either a problem or a warning. It is a problem if data is not served, redundancy is reduced, or a
// restart would fail. Anything else that harms the cluster, now or later, is a warning. Work in progress, such as a
// move that is advancing, is not a concern.
package concern
