package storedtext

import "strings"

// This file recognises the answers that data groups record for retries. A record has a message, but no kind.

// IsAborted reports whether a number was closed because its transaction was aborted.
func IsAborted(message string) bool { return message == "the transaction was aborted" }

// IsWatermark reports whether a number was closed as a session's watermark.
func IsWatermark(message string) bool { return message == "the number is a watermark of the session" }

// IsEtcdMissing reports whether a virtual etcd does not exist.
func IsEtcdMissing(message string) bool {
	return strings.HasPrefix(message, "there is no virtual etcd ")
}

// IsNotAnEtcd reports whether the key of a virtual etcd has another type.
func IsNotAnEtcd(message string) bool { return strings.HasSuffix(message, ", not a virtual etcd") }
