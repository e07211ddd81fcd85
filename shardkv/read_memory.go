package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
)

// limit replaces an answer that exceeds Request.reply_bytes.
func (r *read) limit(w *flotillav1.Response) *flotillav1.Response {
	if r.replyBytes == 0 || w.Code != flotillav1.Code_OK {
		return w
	}
	length := largePart(w)
	switch {
	case length <= r.replyBytes:
	case r.frame != nil:
		w.Frame = frame.Shorten(w.Frame, r.replyBytes)
	default:
		w = busy("the answer has %d bytes, and the caller has room for %d", length, r.replyBytes)
		w.NeedBytes = uint64(length)
	}
	return w
}
