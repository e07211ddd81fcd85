package script

import (
	"encoding/binary"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// A question is a command about the server or its subscribers, such as INFO or PUBSUB NUMSUB. Only the node's Redis port can
// answer it, and may have to ask other nodes. A script must not wait for that while it holds keys. So its run only collects
// the questions, and is discarded. The caller has them answered, and runs the script again. Only the changes of the last run
// are replicated, so the answers need not be deterministic.
//
// A program is what runs as one unit: a single script call, or a transaction, which may call several scripts.

const (
	// roundsMax limits how often the port is asked for one program, which may have other questions in each run.
	roundsMax = 16
	// guessesMax limits the guessed answers of one run.
	guessesMax = 4096
	// questionBytesMax limits the questions and answers of one program.
	questionBytesMax = 4 << 20

	errNotAllowed       = "This Redis command is not allowed from script"
	errTooManyQuestions = reply.UnsupportedPrefix + "the script asks too much about the server"
)

// Port answers questions, each with one reply. It may block.
type Port func(questions [][][]byte) []reply.Reply

// SetPort names the port that answers the scripts of a node. It is not a method, because Cache is public.
func SetPort(c *Cache, port Port) { c.port.Store(&port) }

// Questions holds the questions of one program's scripts, and their answers. The zero value has none. Each program
// needs a new one, because it also fixes the random numbers of the scripts; see reruns.go.
type Questions struct {
	// answers is keyed by idOf.
	answers map[string]reply.Reply
	// open holds the questions of the latest run that have no answer, by idOf.
	open      map[string][][]byte
	openBytes int
	// guesses counts how often the latest run has asked an open question.
	guesses int
	// rounds counts the calls of Resolve.
	rounds int
	// bytes is the size of the answered questions and their answers.
	bytes int
	// firstOpen is the ID of the latest run's first open question.
	firstOpen string
	// expected is the ID of the question that caused the latest round, until a run has asked it again.
	expected string
	reruns   reruns
}

// BeginRun must be called before each run of the program.
func (q *Questions) BeginRun() {
	q.open, q.openBytes, q.guesses = nil, 0, 0
	q.reruns.begin()
}

// HasOpen reports whether the latest run has lacked an answer. Its results are then invalid.
func (q *Questions) HasOpen() bool { return len(q.open) > 0 }

// Resolve gets the answers to the open questions from the port of the node that has the cache. It may block.
func (q *Questions) Resolve(c *Cache) {
	var questions [][][]byte
	for _, args := range q.open {
		questions = append(questions, args)
	}
	port := refuseAll
	if p := c.port.Load(); p != nil {
		port = *p
	}
	if q.answers == nil {
		q.answers = make(map[string]reply.Reply)
	}
	// If the script has replaced a question with another, its questions may depend on the time.
	q.reruns.repeatsTimes = q.reruns.repeatsTimes || q.expected != ""
	q.expected = q.firstOpen
	q.rounds++
	q.bytes += q.openBytes
	for i, r := range port(questions) {
		if q.bytes+r.Bytes() > questionBytesMax {
			r = reply.Error(errTooManyQuestions)
		}
		q.bytes += r.Bytes()
		q.answers[idOf(questions[i])] = r
	}
	q.BeginRun()
}

func refuseAll(questions [][][]byte) (answers []reply.Reply) {
	for range questions {
		answers = append(answers, reply.Error("ERR "+errNotAllowed))
	}
	return answers
}

// ask returns the answer to a question, or a guess that lets the script find its further questions. If mayGoOn is false,
// there is neither, and the run must end. q may be nil.
func (q *Questions) ask(command *catalog.Entry, args [][]byte) (r reply.Reply, mayGoOn bool) {
	if q == nil {
		return reply.Error("ERR " + errNotAllowed), true
	}
	id := idOf(args)
	if id == q.expected {
		q.expected = ""
	}
	if r, isKnown := q.answers[id]; isKnown {
		return r, true
	}
	if q.rounds >= roundsMax || q.bytes+q.openBytes+len(id) > questionBytesMax {
		return reply.Error(errTooManyQuestions), true
	}
	if q.open == nil {
		q.open = make(map[string][][]byte)
		q.firstOpen = id
	}
	if q.open[id] == nil {
		q.open[id] = args
		q.openBytes += len(id)
	}
	q.guesses++
	if !strings.HasSuffix(command.Name, "numsub") || q.guesses > guessesMax {
		return reply.Reply{}, false
	}
	guess := reply.Array()
	for _, channel := range args[2:] {
		guess.Elems = append(guess.Elems, reply.Bulk(channel), reply.Int(1))
	}
	return guess, true
}

// idOf returns a string that only equal arguments have.
func idOf(args [][]byte) string {
	var id []byte
	for _, arg := range args {
		id = append(binary.AppendUvarint(id, uint64(len(arg))), arg...)
	}
	return string(id)
}
