package resp

import "github.com/flotilla-kv/flotilla/internal/keys/reply"

// withLargeReply wraps the handler of a side-effect-free command whose reply is generated locally and may take megabytes. If
// there is not enough memory, the reply is dropped and generated again when there is.
func withLargeReply(run func(*job)) func(*job) {
	return func(j *job) {
		run(j)
		if j.isQuestion { // Package script limits the answers.
			return
		}
		size, owner := j.dst.Bytes(), j.c.owner
		if j.exec != nil || size <= owner.Allowance() || owner.Fits(size) { // EXEC has a limit of its own.
			return
		}
		j.reply(reply.Reply{})
		j.c.pipe.flush()
		reservation, fault := j.awaitReplyMemory(size)
		if j.accepts(fault) {
			run(j)
			reservation.End()
		}
	}
}
