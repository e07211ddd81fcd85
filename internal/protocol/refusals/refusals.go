package refusals

import (
	"errors"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
)

// Kind says why a request was refused.
type Kind = flotillav1.RefusalDetail_Kind

// kv.proto explains the kinds.
const (
	Other          = flotillav1.RefusalDetail_OTHER
	Denied         = flotillav1.RefusalDetail_DENIED
	ReadOnly       = flotillav1.RefusalDetail_READ_ONLY
	Damaged        = flotillav1.RefusalDetail_DAMAGED
	TimedOut       = flotillav1.RefusalDetail_TIMED_OUT
	NotInitialised = flotillav1.RefusalDetail_NOT_INITIALISED
	NotJoined      = flotillav1.RefusalDetail_NOT_JOINED
	NodeRemoved    = flotillav1.RefusalDetail_NODE_REMOVED
	ShardNotLost   = flotillav1.RefusalDetail_SHARD_NOT_LOST
	Limited        = flotillav1.RefusalDetail_LIMITED
	WrongType      = flotillav1.RefusalDetail_WRONG_TYPE
	Changed        = flotillav1.RefusalDetail_CHANGED
	ViewLost       = flotillav1.RefusalDetail_VIEW_LOST
)

// Detail returns the wire form of a kind without subjects.
func Detail(kind Kind) *flotillav1.RefusalDetail { return &flotillav1.RefusalDetail{Kind: kind} }

// Status returns a gRPC error with a detail.
func Status(code codes.Code, message string, detail *flotillav1.RefusalDetail) error {
	plain := status.New(code, strings.ToValidUTF8(message, "\ufffd")) // gRPC drops the details of any other message.
	detailed, err := plain.WithDetails(detail)
	if err != nil {
		return plain.Err()
	}
	return detailed.Err()
}

// OfResponse returns the kind of a response of the KV service, given two of its fields. A refusal that a group has
// recorded for retries, or that one group passes on from another, may have only its message.
func OfResponse(detail *flotillav1.RefusalDetail, message string) Kind {
	switch {
	case detail != nil:
		return detail.Kind
	case storedtext.IsDenied(message):
		return Denied
	case storedtext.IsReadOnly(message):
		return ReadOnly
	case storedtext.IsDamaged(message):
		return Damaged
	case storedtext.IsTimedOut(message):
		return TimedOut
	}
	return Other
}

// Of returns the kind of an error that has or wraps a Tag or a gRPC status. For any other error, and for nil, it is Other.
func Of(err error) Kind {
	var tagged Tagged
	var call interface{ GRPCStatus() *status.Status }
	switch {
	case errors.As(err, &tagged):
		return OfTag(tagged)
	case errors.As(err, &call):
		return ofStatus(call.GRPCStatus())
	}
	return Other
}

func ofStatus(s *status.Status) Kind {
	for _, d := range s.Details() {
		if detail, ok := d.(*flotillav1.RefusalDetail); ok {
			return detail.Kind
		}
	}
	if s.Code() == codes.PermissionDenied {
		return Denied
	}
	return Other
}

// HasNoCluster reports whether a node has refused a call because it belongs to no cluster.
func HasNoCluster(err error) bool {
	kind := Of(err)
	return kind == NotInitialised || kind == NotJoined
}
