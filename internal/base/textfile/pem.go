package textfile

import (
	"bytes"
	"strings"
)

// PlainPEM removes what editors add to PEM text. Content that is not text remains as it is: it may be DER, or have
// comments in another encoding, which PEM ignores.
func PlainPEM(content []byte) []byte {
	text, err := Decode(content)
	if err != nil {
		return content
	}
	var plain bytes.Buffer
	for line := range strings.Lines(text) {
		// PEM does not allow spaces before its BEGIN and END lines.
		plain.WriteString(strings.TrimSpace(line) + "\n")
	}
	return plain.Bytes()
}

// ReadPEM is like [Read], followed by [PlainPEM].
func ReadPEM(path string) ([]byte, error) {
	content, err := Read(path)
	return PlainPEM(content), err
}
