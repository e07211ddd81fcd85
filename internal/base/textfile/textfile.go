package textfile

import (
	"bytes"
	"errors"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrNotText continues a sentence such as "the file is ...".
var ErrNotText = errors.New("not UTF-8 text: save it as UTF-8")

// Decode returns the text of a file, without a byte-order mark and with "\n" at the end of lines.
func Decode(content []byte) (string, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), content)
	// The decoder replaces invalid UTF-16 with U+FFFD, and passes invalid UTF-8 on. ContainsRune finds both.
	isInvalid := !utf8.Valid(content) && bytes.ContainsRune(text, utf8.RuneError)
	if err != nil || isInvalid || bytes.Contains(text, []byte{0}) {
		return "", ErrNotText
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text)), nil
}
