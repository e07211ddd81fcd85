// Package debugbundle makes the archive of flotilla debug bundle.
//
// Each node runs a [Server], and keeps its latest log lines in a [Log]. [Write] asks the nodes for one file at a time, so
// a node that is stuck still gives its log and its goroutines. Nothing needs a quorum. The archive is a gzipped tar:
//
//	flotilla-bundle/
//	  summary.txt                 when it was made, and what is missing
//	  status.json, map.json       the cluster
//	  events.json, settings.json  from the most up-to-date replica of the config group
//	  nodes/ID-NAME/              report.json, options.json, log.txt, metrics.txt, goroutines.txt, heap.pprof, cpu.pprof
//	  nodes/unjoined-HOST-PORT/   the same for a node without a cluster, with its reason in join.txt instead of report.json
//
// # What stays out
//
// A bundle has no values, key names or secrets. Profiles have only functions and counts. Protobuf messages lose all
// their bytes and map fields. Log lines lose the values of attributes of unknown types. Their remaining text is filtered
// by [redactor.text]. That filter relies on one rule for the rest of the code: an error or a log line that names a key
// or a value must quote it.
package debugbundle
