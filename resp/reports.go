package resp

import "github.com/flotilla-kv/flotilla/internal/keys/reply"

// report wraps the handler of a command that has no effect, and whose reply the node makes itself. Such a reply may
// have megabytes. If it does not fit, it is dropped, and made again when there is memory for it.
func report(run func(*job)) func(*job) {
	return func(j *job) {
		run(j)
		size, owner := j.dst.Bytes(), j.c.owner
		if j.exec != nil || size <= owner.Allowance() || owner.Fits(size) { // EXEC has a limit of its own.
			return
		}
		j.reply(reply.Reply{})
		j.c.pipe.flush()
		promise, fault := j.awaitReplyMemory(size)
		if j.accepts(fault) {
			run(j)
			promise.End()
		}
	}
}
