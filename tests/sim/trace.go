package sim

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// trace hashes all events, and optionally prints them.
type trace struct {
	hash      uint64
	printLine func(string)
}

func (t *trace) mix(v uint64) {
	h := (t.hash ^ v) * 0x9E3779B97F4A7C15
	t.hash = h ^ h>>29
}

// note adds an event to the trace. The parameter num identifies the node or client where it happened, and a and b are
// two numbers that describe it. The function detail is only called if the trace is printed. The event's name is part
// of the hash, so renaming an event changes all hashes.
func (w *world) note(event string, num int, a, b uint64, detail func() string) {
	t := &w.trace
	t.mix(uint64(w.now))
	for i := range len(event) {
		t.mix(uint64(event[i]))
	}
	t.mix(uint64(num))
	t.mix(a)
	t.mix(b)
	if t.printLine == nil {
		return
	}
	text := ""
	if detail != nil {
		text = detail()
	}
	t.print(w.now, num, event, formatColumn(a), formatColumn(b), text)
}

// print writes a line of the timeline.
func (t *trace) print(now time.Duration, num int, event, a, b, text string) {
	t.printLine(fmt.Sprintf("%10.3f  %-5s  %-12s %9s %9s  %s", float64(now)/float64(time.Millisecond), endpointName(num), event, a, b, text))
}

// formatColumn formats a number to fit its column. Large numbers are hashes or sums.
// They are shortened, which is enough to see whether two are equal.
func formatColumn(n uint64) string {
	if s := int64(n); -10_000_000 < s && s < 100_000_000 {
		return strconv.FormatInt(s, 10)
	}
	return fmt.Sprintf("#%08x", uint32(n^n>>32))
}

// endpointName returns the name for a number in the timeline. Nodes are positive,
// clients are negative, and 0 is the simulation itself.
func endpointName(num int) string {
	switch {
	case num > 0:
		return fmt.Sprintf("n%d", num)
	case num < 0:
		return fmt.Sprintf("c%d", -num)
	}
	return "-"
}

// describe returns a short description of a message.
func describe(m *raft.Message) string {
	prefix := fmt.Sprintf("g%d %d>%d t%d ", m.Group, m.From, m.To, m.Term)
	switch b := m.Body.(type) {
	case *raft.RequestVote:
		return prefix + fmt.Sprintf("RequestVote last %d/%d pre=%t transfer=%t", b.LastLogIndex, b.LastLogTerm, b.PreVote, b.Transfer)
	case *raft.RequestVoteReply:
		return prefix + fmt.Sprintf("RequestVoteReply granted=%t pre=%t", b.Granted, b.PreVote)
	case *raft.AppendEntries:
		return prefix + fmt.Sprintf("AppendEntries prev %d/%d +%d commit %d round %d sleep=%t", b.PrevLogIndex, b.PrevLogTerm, len(b.Entries), b.LeaderCommit, b.ReadRound, b.Sleep)
	case *raft.AppendEntriesReply:
		return prefix + fmt.Sprintf("AppendEntriesReply ok=%t match %d conflict %d/%d round %d", b.Success, b.MatchIndex, b.ConflictIndex, b.ConflictTerm, b.ReadRound)
	}
	return prefix + strings.TrimPrefix(fmt.Sprintf("%T", m.Body), "*raft.")
}

// hashOf returns the number that represents a message in the trace's hash.
func hashOf(m *raft.Message) uint64 {
	h := uint64(m.Group)<<40 ^ uint64(m.From)<<32 ^ uint64(m.Term)<<8
	switch b := m.Body.(type) {
	case *raft.AppendEntries:
		h ^= uint64(b.PrevLogIndex)<<20 ^ uint64(len(b.Entries))<<16 ^ uint64(b.LeaderCommit) ^ b.ReadRound<<48
	case *raft.AppendEntriesReply:
		h ^= uint64(b.MatchIndex)<<20 ^ 1<<60
	case *raft.RequestVote:
		h ^= uint64(b.LastLogIndex)<<20 ^ 1<<61
	}
	return h
}
