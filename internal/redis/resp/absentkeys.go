package resp

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// A key that was absent at WATCH has the version 0, and has it again after it was created and removed. The client may
// have read it in between. So WATCH asks the leader to track such a key, and EXEC first asks whether it has been created.
//
// The key can still come and go between that check and the commit. But the client's reads have completed before the
// check, so they agree with the state at the commit.

// trackAbsent makes the leaders track those of the keys that WATCH has found absent. It reads them again, together with
// the write counts of their shards. If it returns false, the reply is an error.
func (j *job) trackAbsent(keys []watchedKey) bool {
	var reads absentReads
	for i := range keys {
		if keys[i].version == 0 {
			reads.add(&keys[i])
		}
	}
	answers, ok := reads.run(j, false /* isCheck */)
	for i, answer := range answers {
		for n, w := range reads.keys[i] {
			w.version = answer.Results[n].GetVersion()
			w.isTracked = true
			w.writeCount = answer.GetWrites()
		}
	}
	return ok
}

// checkStayedAbsent reports whether none of the tracked keys has been created. If it returns false, it has set the reply
// of EXEC: a conflict, or an error if a leader could not be asked.
func (j *job) checkStayedAbsent(keys []watchedKey) bool {
	reads := endTracking(keys)
	if len(reads.keys) > 0 && !j.waitForAnswers() {
		return false
	}
	answers, ok := reads.run(j, true /* isCheck */)
	for _, answer := range answers {
		if answer.GetChanged() {
			j.reply(reply.NullArray())
			return false
		}
	}
	return ok
}

// run sends the requests, and returns an answer for each. If it returns false, the reply is an error.
func (r *absentReads) run(j *job, isCheck bool) ([]*flotillav1.TxnAnswer, bool) {
	if len(r.keys) == 0 {
		return nil, true
	}
	responses, ok := j.runRequests(r.requests(isCheck))
	if !ok {
		return nil, false
	}
	answers := make([]*flotillav1.TxnAnswer, len(responses))
	for i, resp := range responses {
		if len(resp.Parts) != 1 || (!isCheck && len(resp.Parts[0].GetResults()) != len(r.keys[i])) {
			return nil, j.failed(errBadResponse)
		}
		answers[i] = resp.Parts[0]
	}
	return answers, true
}
