package resp

import "testing"

// TestAnswersStayUntilTheirRepliesAreWritten checks that the result of copyAnswers is not overwritten while a slot is
// still in the ring, and that the buffer for such copies stays small.
func TestAnswersStayUntilTheirRepliesAreWritten(t *testing.T) {
	r := replies{ring: newRing()}
	r.push(r.newSlot())
	original := []byte("first")
	copied := r.copyAnswers(original)
	clear(original)
	r.recycle(nil)
	r.copyAnswers([]byte("next"))
	r.copyAnswers(make([]byte, answersKept))
	if string(copied) != "first" || cap(r.answers) > answersKept {
		t.Errorf("the answer has become %q, and the connection keeps %d bytes; want the original answer and at most answersKept", copied, cap(r.answers))
	}
}
