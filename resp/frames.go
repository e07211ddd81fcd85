package resp

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// Small commands are encoded into the frame of their request, and the lane merges the frames of many connections. The
// group executes or refuses each command separately. Refused commands are resent as operations. At feature level 3, the
// lane sends the frame as a spread request, which may be refused as a whole.

// fitsFrame reports whether a part may be a command of a frame.
func (p *part) fitsFrame() bool {
	var space [frame.OpsMax]*flotillav1.Op
	return len(p.also) == 0 && p.compares == nil && len(p.more) < len(space) &&
		wire.FitsFrame(append(append(space[:0], p.op), p.more...)...)
}

// encode appends a part to the request's frame.
func (r *request) encode(p *part) {
	head := frame.Head{Shard: uint32(p.shard), Follows: true}
	if r.write {
		head.Kind = frame.Writes
	}
	if r.run {
		head.Kind |= frame.Programs
	}
	var space [frame.OpsMax]*flotillav1.Op
	r.req.Frame = wire.AppendCommand(r.req.Frame, head, append(append(space[:0], p.op), p.more...)...)
	p.copied = true
}

// unframe turns the commands of the request's frame into operations, if it has one.
func (r *request) unframe() {
	for _, c := range frame.All(r.req.Frame) {
		r.req.Ops, _ = wire.AppendOps(r.req.Ops, c)
	}
	r.req.Frame = nil
	r.framed = false
}
