package repository

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/secretfile"
)

// ErrKey means that the key does not match the repository.
var ErrKey = errors.New("wrong key")

// keyBytesMin rules out short passwords. Keys are not stretched, so a password could be found by brute force.
const keyBytesMin = 32

// sealBytes is the overhead of encryption: a nonce and a tag.
const sealBytes = 12 + 16

// keys are derived from the user's key. The zero value does not encrypt.
type keys struct {
	dataCipher cipher.AEAD
	nameKey    []byte
	splitKey   []byte
	checkValue string
}

// IsEncrypted reports whether the repository has a key. Without the key, nobody can read or forge its files.
func (r *Repository) IsEncrypted() bool { return r.keys.dataCipher != nil }

// newKeys derives the keys of a new repository from a key file. It uses only the visible text, so that the key still
// works if the user has to retype it or saves it with another editor.
func newKeys(file []byte, salt string) (keys, error) {
	secret := secretfile.New(file)
	if err := checkKeyBytes(len(file)); err != nil {
		return keys{}, err
	}
	if secret.Typed != secret.Exact {
		if err := checkKeyBytes(len(secret.Typed)); err != nil {
			return keys{}, err
		}
	}
	return deriveKeys(secret.Typed, salt)
}

// findKeys derives the keys of an existing repository, given the salt and check value from its format file. It tries
// several forms of the key file, because release 0.2.0 used the file's raw bytes.
func findKeys(file []byte, salt, check string) (keys, error) {
	for _, form := range secretfile.New(file).Forms() {
		if k, err := deriveKeys(form, salt); err != nil || k.checkValue == check {
			return k, err
		}
	}
	if err := checkKeyBytes(len(file)); err != nil {
		return keys{}, err
	}
	return keys{}, ErrKey
}

func checkKeyBytes(n int) error {
	if n < keyBytesMin {
		return fmt.Errorf("the key has %d bytes, want at least %d. Make one: openssl rand -base64 32", n, keyBytesMin)
	}
	return nil
}

func deriveKeys(key, salt string) (keys, error) {
	var errs []error
	derive := func(purpose string) []byte {
		derived, err := hkdf.Key(sha256.New, []byte(key), []byte(salt), "flotilla backup "+purpose, sha256.Size)
		errs = append(errs, err)
		return derived
	}
	k := keys{nameKey: derive("names"), splitKey: derive("split"), checkValue: hex.EncodeToString(derive("check"))}
	block, err := aes.NewCipher(derive("data"))
	err = errors.Join(append(errs, err)...)
	if err != nil {
		return keys{}, err
	}
	k.dataCipher, err = cipher.NewGCMWithRandomNonce(block)
	return k, err
}

// name returns the name of a piece, 64 hex digits.
func (k keys) name(content []byte) string {
	if k.nameKey == nil {
		sum := sha256.Sum256(content)
		return hex.EncodeToString(sum[:])
	}
	mac := hmac.New(sha256.New, k.nameKey)
	mac.Write(content)
	return hex.EncodeToString(mac.Sum(nil))
}

// seal encrypts a file. It may reuse the memory of data.
func (k keys) seal(path string, data []byte) []byte {
	if k.dataCipher == nil {
		return data
	}
	return k.dataCipher.Seal(data[:0], nil, data, []byte(path))
}

// open decrypts a file. It reuses the memory of data.
func (k keys) open(path string, data []byte) ([]byte, error) {
	if k.dataCipher == nil {
		return data, nil
	}
	data, err := k.dataCipher.Open(data[:0], nil, data, []byte(path))
	if err != nil {
		return nil, ErrDamaged
	}
	return data, nil
}

// gearTable returns the table of the rolling hash that splits streams.
func (k keys) gearTable() *[256]uint64 {
	var table [256]uint64
	for i := range table {
		mac := hmac.New(sha256.New, k.splitKey)
		mac.Write([]byte{byte(i)})
		table[i] = binary.BigEndian.Uint64(mac.Sum(nil))
	}
	return &table
}
