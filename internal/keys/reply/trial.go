package reply

import "bytes"

// TrialEnd is the reply of a script that was tried as a read, and has to run as a write; see flotillav1.Run.is_trial. A
// script that returns the same error by itself only runs a second time.
func TrialEnd() Reply { return Error("NOTAPPLIED the script must be sent as a write") }

var encodedTrialEnd = new(TrialEnd()).Append(nil)

// IsTrialEnd reports whether an encoded reply is TrialEnd.
func IsTrialEnd(encoded []byte) bool { return bytes.Equal(encoded, encodedTrialEnd) }
