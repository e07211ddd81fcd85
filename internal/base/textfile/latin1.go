package textfile

import (
	"strings"
	"unicode/utf8"
)

// ToUTF8 returns text as valid UTF-8. It reads each byte that is not part of a UTF-8 character as Latin-1, in which
// older terminals and editors write letters such as ü. Unlike a replacement character, that keeps different names apart.
func ToUTF8(text string) string {
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		if r == utf8.RuneError && size == 1 {
			r = rune(text[0])
		}
		b.WriteRune(r)
		text = text[size:]
	}
	return b.String()
}
