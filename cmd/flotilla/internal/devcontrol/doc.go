// Package devcontrol carries the commands flotilla dev add, kill and start to a running flotilla dev.
//
// Each flotilla dev listens on a Unix socket that is named after its base port:
//
//	$TMPDIR/flotilla-control-UID/PORT.sock
//
// Only its user can enter that directory. Both sides check this, so other users can neither send commands nor pose as a
// cluster. On Linux the directory's name also has the number of the network namespace, because each has its own ports.
// If TMPDIR is too long for the path of a socket, /tmp replaces it.
//
// A killed process leaves its socket behind. Such a socket refuses connections, so [Running] ignores it, and the next
// [Listen] deletes it.
//
// A connection carries one [Request], and then the lines of output and the outcome, each as a JSON object. If the client
// hangs up, the handler's context ends.
package devcontrol
