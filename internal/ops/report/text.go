package report

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/flotilla-kv/flotilla/shardctrler"
)

// Keys and values are bytes. They may contain line breaks, terminal codes or no text at all.
// Lists, tables and messages then show them quoted, with the escapes of Go.

// Shown returns a text as people should see it.
func Shown(text string) string {
	if IsPrintable(text, "") {
		return text
	}
	return strconv.Quote(text)
}

// ShownKey returns a key as lists show it. Different keys are shown differently: a key that
// begins with a quotation mark is quoted too.
func ShownKey(key string) string {
	if strings.HasPrefix(key, `"`) {
		return strconv.Quote(key)
	}
	return Shown(key)
}

// IsPrintable reports whether a text is valid UTF-8 with only printable characters and those
// in besides. The spaces of all scripts are printable, and so are the joiners in letters and
// emoji.
func IsPrintable(text, besides string) bool {
	for i, r := range text {
		if r == utf8.RuneError {
			if _, size := utf8.DecodeRuneInString(text[i:]); size == 1 {
				return false
			}
		}
		if !strconv.IsPrint(r) && !unicode.In(r, unicode.Zs, unicode.Join_Control) && !strings.ContainsRune(besides, r) {
			return false
		}
	}
	return true
}

// Counted returns a number with its noun, such as "1 shard" or "3 shards".
func Counted(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// AdvisesInit reports whether an error says that there is no cluster yet. A node that cannot know this says something else.
func AdvisesInit(message string) bool {
	return strings.Contains(message, shardctrler.ErrNotInitialised.Error())
}
