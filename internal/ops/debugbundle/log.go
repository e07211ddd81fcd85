package debugbundle

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// queueBytesMax limits the memory of each of the two queues of a Log. At the limit, the queue's oldest lines are
	// dropped.
	queueBytesMax = 512 << 10
	// textBytesMax limits a message or the value of an attribute. The rest is cut off.
	textBytesMax = 4 << 10
	// textOverhead is roughly the memory that a text takes beside its bytes.
	textOverhead = 48
)

// Log keeps the latest log lines of a node, at level Info and above. The zero value is ready to use.
type Log struct {
	mu         sync.Mutex // mu guards the fields below.
	lastNumber uint64
	// problems has the warnings and errors, and others has all other lines. Problems have their own queue, so that a
	// wave of elections does not push out its cause.
	problems, others lineQueue
}

// lineQueue holds log lines, oldest first, and their total size.
type lineQueue struct {
	lines []line
	bytes int
}

type line struct {
	number  uint64
	time    time.Time
	level   slog.Level
	message string
	fields  []field
}

type field struct{ name, text string }

func (l *line) bytes() int {
	bytes := 2*textOverhead + len(l.message)
	for _, f := range l.fields {
		bytes += textOverhead + len(f.text)
	}
	return bytes
}

// Tee returns a logger that writes to both the given logger and l.
func (l *Log) Tee(logger *slog.Logger) *slog.Logger {
	return slog.New(slog.NewMultiHandler(logger.Handler(), handler{log: l}))
}

func (l *Log) add(entry line) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastNumber++
	entry.number = l.lastNumber
	q := &l.others
	if entry.level >= slog.LevelWarn {
		q = &l.problems
	}
	q.lines = append(q.lines, entry)
	q.bytes += entry.bytes()
	for q.bytes > queueBytesMax {
		q.bytes -= q.lines[0].bytes()
		q.lines[0] = line{}
		q.lines = q.lines[1:]
	}
}

// text returns the redacted lines.
func (l *Log) text(r redactor) (text []byte) {
	l.mu.Lock()
	lines := slices.Concat(l.problems.lines, l.others.lines)
	l.mu.Unlock()
	slices.SortFunc(lines, func(a, b line) int { return cmp.Compare(a.number, b.number) })
	for _, entry := range lines {
		text = fmt.Appendf(text, "%s %-5s %s", entry.time.UTC().Format("2006-01-02T15:04:05.000Z"), entry.level, r.text(entry.message))
		for _, f := range entry.fields {
			format := " %s=%s"
			if strings.ContainsAny(f.text, " \n") {
				format = " %s=%q"
			}
			text = fmt.Appendf(text, format, f.name, r.text(f.text))
		}
		text = append(text, '\n')
	}
	return text
}

// handler is the slog.Handler of a Log.
type handler struct {
	log    *Log
	prefix string
	fields []field
}

func (handler) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }

func (h handler) WithGroup(name string) slog.Handler {
	h.prefix += name + "."
	return h
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.fields = slices.Clip(h.fields)
	for _, a := range attrs {
		h.addField(a)
	}
	return h
}

func (h handler) Handle(_ context.Context, r slog.Record) error {
	h.fields = slices.Grow(slices.Clip(h.fields), r.NumAttrs())
	for a := range r.Attrs {
		h.addField(a)
	}
	h.log.add(line{time: r.Time, level: r.Level, message: clip(r.Message), fields: h.fields})
	return nil
}

func (h *handler) addField(a slog.Attr) {
	h.fields = append(h.fields, field{h.prefix + a.Key, clip(textOf(a))})
}

func clip(text string) string {
	if len(text) > textBytesMax {
		return text[:textBytesMax] + "..."
	}
	return text
}

// stackArguments matches the arguments of a call in a stack trace. They may be parts of keys or values.
var stackArguments = regexp.MustCompile(`\(\{*0x.*\)`)

// textOf formats the value of an attribute, unless it may hold data that a redactor would not recognise.
func textOf(a slog.Attr) string {
	value := a.Value.Resolve().Any()
	if _, fromRuntime := value.(runtime.Error); a.Key == "panic" && !fromRuntime {
		return redacted
	}
	switch value.(type) {
	case nil, bool, error, time.Time, net.Addr, []string:
		return fmt.Sprint(value)
	}
	switch v := reflect.ValueOf(value); {
	case a.Key == "stack" && v.Kind() == reflect.String:
		return stackArguments.ReplaceAllString(v.String(), "(...)")
	case v.CanInt() || v.CanUint() || v.CanFloat() || v.Kind() == reflect.String:
		return fmt.Sprint(value)
	}
	return redacted
}
