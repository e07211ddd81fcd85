// Package clearwire converts the records of package clears to and from their protobuf messages.
package clearwire

import (
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
)

// Encode returns a node's report.
func Encode(all []clears.Clear) *flotillav1.RecordClearsRequest {
	r := new(flotillav1.RecordClearsRequest)
	for _, c := range all {
		r.Clears = append(r.Clears, &flotillav1.ClearRecord{
			User: strings.ToValidUTF8(c.User, "?"), Host: strings.ToValidUTF8(c.Host, "?"), Range: EncodeRange(c.Range),
			Id: c.ID, BeforeMs: c.Before, LastMs: c.Last,
		})
	}
	return r
}

// Decode is the inverse of Encode. It truncates names that are too long.
func Decode(r *flotillav1.RecordClearsRequest) (all []clears.Clear) {
	for _, c := range r.GetClears() {
		source := clears.Source{User: c.GetUser(), Host: c.GetHost(), Range: DecodeRange(c.GetRange())}
		all = append(all, clears.Clear{Source: source.Bounded(), ID: c.GetId(), Before: c.GetBeforeMs(), Last: c.GetLastMs()})
	}
	return all
}

// EncodeRange returns the message for a range.
func EncodeRange(r clears.Range) *flotillav1.ClearedRange {
	return &flotillav1.ClearedRange{
		Kind: strings.ToValidUTF8(string(r.Kind), "?"), Database: r.Database, Etcd: []byte(r.Etcd),
		Prefix: []byte(r.Prefix), Start: []byte(r.Start), End: []byte(r.End), Truncated: r.IsTruncated,
	}
}

// DecodeRange is the inverse of EncodeRange.
func DecodeRange(r *flotillav1.ClearedRange) clears.Range {
	return clears.Range{
		Kind: clears.Kind(r.GetKind()), Database: r.GetDatabase(), Etcd: string(r.GetEtcd()),
		Prefix: string(r.GetPrefix()), Start: string(r.GetStart()), End: string(r.GetEnd()), IsTruncated: r.GetTruncated(),
	}
}
