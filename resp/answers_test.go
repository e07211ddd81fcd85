package resp

import "testing"

func TestAnswersStayUntilTheirRepliesAreWritten(t *testing.T) {
	r := replies{ring: newRing()}
	r.push(r.newSlot())
	borrowed := []byte("first")
	kept := r.keep(borrowed)
	clear(borrowed)
	r.recycle(nil)
	r.keep([]byte("next"))
	r.keep(make([]byte, answersKept))
	if string(kept) != "first" || cap(r.answers) > answersKept {
		t.Errorf("the answer has become %q, and the connection keeps %d bytes", kept, cap(r.answers))
	}
}
