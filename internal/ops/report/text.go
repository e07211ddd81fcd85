package report

import (
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// Keys and values are arbitrary bytes, and may contain line breaks or terminal escape codes. Lists, tables and
// messages show such strings as quoted Go literals.

// Printable returns text unchanged if it is printable, and quoted otherwise.
func Printable(text string) string {
	if IsPrintable(text, "") {
		return text
	}
	return strconv.Quote(text)
}

// PrintableKey is like Printable, but also quotes a key that begins with a quotation mark. That way, different keys never
// look the same.
func PrintableKey(key string) string {
	if strings.HasPrefix(key, `"`) {
		return strconv.Quote(key)
	}
	return Printable(key)
}

// IsPrintable reports whether text is valid UTF-8 and has only printable characters or characters from allowed. All
// Unicode spaces count as printable, and so do the zero-width joiners.
func IsPrintable(text, allowed string) bool {
	for i, r := range text {
		if r == utf8.RuneError {
			if _, size := utf8.DecodeRuneInString(text[i:]); size == 1 {
				return false
			}
		}
		if !strconv.IsPrint(r) && !unicode.In(r, unicode.Zs, unicode.Join_Control) && !strings.ContainsRune(allowed, r) {
			return false
		}
	}
	return true
}

// RoughDuration formats a duration coarsely, such as "3 min", so that the text rarely changes.
func RoughDuration(d time.Duration) string {
	switch {
	case d < 10*time.Second:
		return "a few seconds"
	case d < time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds())/10*10)
	case d < time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", int(d.Hours()))
	}
	return fmt.Sprintf("%d days", int(d.Hours())/24)
}

func milliseconds(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// listedMax limits the number of names in a sentence.
const listedMax = 5

// joinNames joins names for a sentence.
func joinNames(names []string) string {
	if omittedCount := len(names) - listedMax; omittedCount > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:listedMax], ", "), omittedCount)
	}
	if last := len(names) - 1; last > 0 {
		return strings.Join(names[:last], ", ") + " and " + names[last]
	}
	return strings.Join(names, "")
}

// groupsText names groups, such as "group 2" or "groups 2-5, 7".
func groupsText(ids []uint64) string {
	if len(ids) == 1 {
		return fmt.Sprintf("group %d", ids[0])
	}
	return "groups " + strings.ReplaceAll(phrase.IDs(ids), " ", ", ")
}

func groupsHave(ids []uint64) string {
	if len(ids) == 1 {
		return groupsText(ids) + " has"
	}
	return groupsText(ids) + " have"
}

// groupsByText collects the groups that have the same message, so that they share one line.
type groupsByText struct {
	texts  []string
	groups map[string][]uint64
}

func (g *groupsByText) add(group uint64, text string) {
	if g.groups == nil {
		g.groups = make(map[string][]uint64)
	}
	if g.groups[text] == nil {
		g.texts = append(g.texts, text)
	}
	g.groups[text] = append(g.groups[text], group)
}

// all yields each text with its groups, in the order in which the texts were first added.
func (g *groupsByText) all(yield func(string, []uint64) bool) {
	for _, text := range g.texts {
		if !yield(text, g.groups[text]) {
			return
		}
	}
}
