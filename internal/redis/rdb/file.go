package rdb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
)

// What stands in a file in the place of a type, if no key follows.
const (
	opSlotInfo    = 244 // three numbers
	opFunction    = 245 // the source of a library
	opModuleData  = 247 // the module's ID, and what it has written
	opIdle        = 248 // of the next key: a number
	opFrequency   = 249 // of the next key: one byte
	opField       = 250 // a name and a value that describe the file
	opSizes       = 251 // two numbers
	opExpiry      = 252 // of the next key: 8 bytes, unix ms
	opExpirySecs  = 253 // of the next key: 4 bytes, unix seconds
	opDatabase    = 254 // a number
	opEnd         = 255
	typeModuleKey = 7 // the ID of the module's type, and what the module has written
)

const (
	headerBytes    = 9
	checksumBytes  = 8
	fileVersionMin = 5 // the first with a checksum
)

// ErrDamaged means that a file is not as a server has written it.
var ErrDamaged = errors.New("damaged or cut off")

// File is an RDB file: all keys of a server.
type File struct {
	body    []byte // between the header and the checksum
	version uint16
}

// OpenFile checks the header and the checksum of a file. It keeps data.
func OpenFile(data []byte) (*File, error) {
	version, err := readHeader(data)
	if err != nil {
		return nil, err
	}
	end := len(data) - checksumBytes
	// A server with "rdbchecksum no" writes 0.
	if sum := binary.LittleEndian.Uint64(data[end:]); sum != 0 && sum != checksum(data[:end]) {
		return nil, fmt.Errorf("%w: its checksum is wrong", ErrDamaged)
	}
	if data[end-1] != opEnd { // a crash may leave zeros at the end, which look like no checksum
		return nil, fmt.Errorf("%w: it has no end mark", ErrDamaged)
	}
	return &File{body: data[headerBytes:end], version: version}, nil
}

// readHeader returns the version of a file.
func readHeader(data []byte) (uint16, error) {
	header := data[:min(len(data), headerBytes)]
	digits, known := bytes.CutPrefix(header, []byte("REDIS"))
	if !known {
		digits, known = bytes.CutPrefix(header, []byte("VALKEY"))
	}
	version, err := strconv.ParseUint(string(digits), 10, 16)
	switch {
	case !known:
		return 0, errors.New("not an RDB file: it does not begin with REDIS or VALKEY")
	case err != nil || len(data) <= headerBytes+checksumBytes:
		return 0, fmt.Errorf("%w: it has no complete header and checksum", ErrDamaged)
	case version < fileVersionMin:
		return 0, fmt.Errorf("version %d of the RDB format is too old: load and save it with a later Redis", version)
	}
	return uint16(version), nil
}

// Key is a key in a file. It may share memory with the file.
type Key struct {
	Database uint64
	Name     []byte
	Expires  int64 // unix ms, 0 for never
	Value    Value
	Refusal  string // if it is not empty, there is no Value, and this says why
	End      int64  // how many bytes of the file have been read with it
}

// Extras are what a file has besides keys.
type Extras struct {
	Libraries []string // the first line of each library of functions
	Modules   []string // that have stored something outside of keys, such as the definition of an index
	Database  uint64   // that is selected where the master's stream continues

	// HasSlots is true if the file says that it is from a node of a Redis Cluster. Files before Redis 7.4 never do.
	HasSlots bool
}

// Walk visits the keys in the order of the file, until visit returns an error. Like a server, it leaves out empty
// collections. It fails at a type that it does not know, because it cannot find the end of such a value.
func (f *File) Walk(visit func(*Key) error) (Extras, error) {
	x, left, err := f.walk(visit)
	if err == nil && left > 0 {
		err = fmt.Errorf("%w: %d bytes follow its end mark", ErrDamaged, left)
	}
	return x, err
}

// walk reads up to the first end mark, and returns how many bytes of the body are left.
func (f *File) walk(visit func(*Key) error) (x Extras, left int, err error) {
	d := decoder{rest: f.body, left: Limits{Bytes: math.MaxInt}}
	var k Key
	for {
		began := f.offset(&d)
		switch op := d.byte(); op {
		case opEnd:
			return x, len(d.rest), nil
		case opDatabase:
			k.Database = d.number()
		case opExpiry:
			k.Expires = max(d.time(), 1)
		case opExpirySecs:
			k.Expires = max(1000*signed(d.take(4)), 1)
		case opSlotInfo, opFunction, opModuleData, opIdle, opFrequency, opField, opSizes:
			err = d.extra(op, &x)
		default:
			if err = f.key(&d, op, &k); err == nil && d.fault == "" && (k.Refusal != "" || !k.Value.isEmpty()) {
				err = visit(&k)
			}
			k = Key{Database: k.Database}
		}
		if err != nil {
			return x, 0, err
		}
		if d.fault != "" {
			return x, 0, fmt.Errorf("%w: what begins at byte %d is malformed", ErrDamaged, began)
		}
	}
}

func (f *File) offset(d *decoder) int64 { return int64(headerBytes + len(f.body) - len(d.rest)) }

// key reads the name and the value of a key.
func (f *File) key(d *decoder, number byte, k *Key) error {
	k.Name, d.refusal = d.string(), ""
	switch {
	case d.fault != "":
	case number == typeModuleKey:
		k.Refusal = "it has the type " + d.skipModule() + " of a module"
	case !sameType(number, f.version):
		d.fail(unknownType(number))
	default:
		if v := d.checkedValue(number); d.refusal == "" {
			k.Value = v
		} else {
			k.Refusal = d.refusal
		}
	}
	if d.fault != "" && d.fault == unknownType(number) {
		return fmt.Errorf("the key %.200q of database %d has a value of type %d, which Flotilla cannot store",
			k.Name, k.Database, number)
	}
	k.End = f.offset(d)
	return nil
}

// extra reads what is not a key.
func (d *decoder) extra(op byte, x *Extras) (err error) {
	switch op {
	case opFunction:
		first, _, _ := bytes.Cut(d.string(), []byte("\n"))
		x.Libraries = append(x.Libraries, string(first[:min(len(first), 200)]))
	case opModuleData:
		if name := d.skipModule(); !slices.Contains(x.Modules, name) {
			x.Modules = append(x.Modules, name)
		}
	case opField:
		switch name, value := d.string(), d.string(); {
		case d.fault != "":
		case string(name) == "repl-stream-db":
			x.Database, err = streamDatabase(string(value))
		case string(name) == "slot-info": // Valkey writes this instead of opSlotInfo.
			x.HasSlots = true
		}
	case opFrequency:
		d.byte()
	case opIdle:
		d.number()
	case opSizes:
		d.id()
	case opSlotInfo:
		x.HasSlots = true
		d.id()
		d.number()
	}
	return err
}

// streamDatabase reads the database that is selected in a master's stream. A server writes a C int in its shortest
// form. -1 means none, so that the stream begins with a SELECT.
func streamDatabase(text string) (uint64, error) {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < -1 || strconv.FormatInt(n, 10) != text {
		return 0, fmt.Errorf("%w: repl-stream-db is %.40q, want the number of a database", ErrDamaged, text)
	}
	return uint64(max(n, 0)), nil
}

// skipModule reads what a module has written, and returns the name of its type. The ID has nine letters of 6 bits
// and a version of 10 bits. Each value that follows stands behind a number that says what it is.
func (d *decoder) skipModule() string {
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	id, name := d.number(), make([]byte, 9)
	for i := range name {
		name[i] = letters[id>>(58-6*i)&63]
	}
	for {
		switch d.number() {
		case 0: // the end, or an error
			return string(name)
		case 1, 2: // integers
			d.number()
		case 3:
			d.take(4)
		case 4:
			d.take(8)
		case 5:
			d.string()
		default:
			d.fail(errFormat)
		}
	}
}
