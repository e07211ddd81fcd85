package transport

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestQueuesShareOneLimit(t *testing.T) {
	shared := &allQueues{bytesMax: 16 << 20}
	fill := func(q *queue, messages, bytes int) (dropped int) {
		m := raft.Message{Body: &raft.AppendEntries{Entries: []raft.Entry{{Data: make([]byte, bytes)}}}}
		for range messages {
			dropped += q.push(m)
		}
		return dropped
	}
	stalled := queue{messagesMax: 100, bytesMax: 32 << 20, shared: shared}
	healthy := stalled
	fill(&stalled, 30 /* messages */, 1e6 /* bytes */)
	if dropped := fill(&healthy, 6 /* messages */, 1e6 /* bytes */); dropped > 0 {
		t.Errorf("a queue within its share dropped %d messages", dropped)
	}
	fill(&stalled, 1 /* messages */, 1e6 /* bytes */)
	if stalled.count != 10 {
		t.Errorf("the longer queue has %d messages, want 10", stalled.count)
	}
	fill(&stalled, 1 /* messages */, 20e6 /* bytes */)
	if stalled.count != 1 {
		t.Errorf("a message beyond the limit left %d messages in the queue, want 1", stalled.count)
	}
	stalled.clear()
	healthy.take(nil, 1<<30, 100)
	if shared.bytes.Load() != 0 || shared.count.Load() != 0 {
		t.Errorf("after emptying the queues, the shared counters show %d queues with %d bytes, want 0 and 0", shared.count.Load(), shared.bytes.Load())
	}
}
