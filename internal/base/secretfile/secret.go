package secretfile

import (
	"fmt"
	"strings"
	"unicode"
)

// Secret is the password or key in a file.
type Secret struct {
	// Exact has all bytes of the file but the newlines at its end.
	Exact string
	// Typed is what the author of the file sees: the text without a byte-order mark, and without blanks and
	// empty lines around it. It is Exact if the file is not text, for example if it has random bytes.
	Typed string
	// Oddities lists properties of the file that its author may have overlooked, such as "has 2 lines". It is empty for
	// a single plain line.
	Oddities []string
}

// New finds the secret in the content of a file.
func New(content []byte) Secret {
	exact := strings.TrimRight(string(content), "\r\n")
	s := Secret{Exact: exact, Typed: exact}
	text, err := decode(content)
	if err == nil && strings.ContainsFunc(text, isBinary) {
		err = errNotText
	}
	if err != nil {
		s.Oddities = []string{err.Error()}
		return s
	}
	s.Typed = strings.TrimSpace(text)
	if utf16ByteOrder(content) != nil {
		s.Oddities = append(s.Oddities, "is in UTF-16")
	} else if strings.HasPrefix(exact, bom) {
		s.Oddities = append(s.Oddities, "begins with a byte-order mark")
	}
	if strings.TrimRight(text, "\n") != s.Typed {
		s.Oddities = append(s.Oddities, "has blanks around the text")
	}
	if lines := 1 + strings.Count(s.Typed, "\n"); lines > 1 {
		s.Oddities = append(s.Oddities, fmt.Sprintf("has %d lines", lines))
	}
	return s
}

// Forms returns Exact, Typed, and the values that Exact could have if another editor had saved the same text.
func (s Secret) Forms() []string {
	forms := []string{s.Exact, s.Typed}
	for _, text := range []string{s.Typed, strings.ReplaceAll(s.Typed, "\n", "\r\n")} {
		forms = append(forms, text, text+" ", bom+text, toUTF16(bom+text), toUTF16(bom+text+"\r\n"))
	}
	return forms
}

// isBinary reports whether a character cannot have been typed.
func isBinary(r rune) bool {
	// Category Cf includes the joiners in emoji.
	return !unicode.IsPrint(r) && !unicode.IsSpace(r) && !unicode.Is(unicode.Cf, r)
}
