// Package profile reads client profiles: the TOML files, such as the client.toml of `concur init`, that name a cluster's endpoints,
// its CA and a login. The Rust and Python clients read the same format.
//
// It is a package of its own so that only its importers depend on a TOML parser.
//
// Errors name keys and paths, but quote no other text of a file, which may be a password.
package profile

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/BurntSushi/toml"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const fileBytesMax = 64 << 10

var (
	keys = []string{"endpoints", "ca_file", "cert_file", "key_file", "user", "password_file"}
	// The scheme is required, so that an omission never sends the password in plaintext.
	endpointPattern = regexp.MustCompile(`^https?://(?:[A-Za-z0-9._-]+|\[([0-9A-Fa-f:.]+)\]):([1-9][0-9]*)$`)
	oneLinePattern  = regexp.MustCompile(`^[^\x00-\x1f]+$`)
)

// A Profile holds no secret, and no environment variable affects it. The field of an absent key is empty.
type Profile struct {
	// Path is the profile's own file, as it was given.
	Path string
	// Endpoints all begin with https://, or all with http://.
	Endpoints []string
	// CAFile has the CAs that verify the nodes. Without it, the system's trust store does.
	CAFile string
	// CertFile and KeyFile have the client's certificate and its key.
	CertFile, KeyFile string
	// User logs in with the first line of PasswordFile.
	User, PasswordFile string
}

// Load reads and checks a profile, but not yet the files that it names. Relative paths in it start at its directory.
func Load(path string) (*Profile, error) {
	profile := &Profile{Path: path}
	text, err := readText(path)
	if err != nil {
		return nil, profile.wrap(fmt.Errorf("cannot read it: %w", err))
	}
	if err := profile.parse(text); err != nil {
		return nil, profile.wrap(err)
	}
	return profile, nil
}

// Config reads the profile's files, and returns a configuration for concur.Connect or clientv3.New.
// The result contains the password, so do not print it.
func (p *Profile) Config() (clientv3.Config, error) {
	config := clientv3.Config{Endpoints: slices.Clone(p.Endpoints), Username: p.User}
	var err error
	if slices.ContainsFunc(p.Endpoints, isTLS) {
		if config.TLS, err = p.readTLS(); err != nil {
			return clientv3.Config{}, err
		}
	}
	if p.User != "" {
		if config.Password, err = p.readPassword(); err != nil {
			return clientv3.Config{}, err
		}
	}
	return config, nil
}

func (p *Profile) readTLS() (*tls.Config, error) {
	config := &tls.Config{}
	if p.CAFile != "" {
		authorities, err := os.ReadFile(p.CAFile)
		if err != nil {
			return nil, p.unusableFile("ca_file", p.CAFile, err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(authorities) {
			return nil, p.unusableFile("ca_file", p.CAFile, errors.New("it has no certificate in PEM"))
		}
	}

	if p.CertFile != "" {
		certificate, err := tls.LoadX509KeyPair(p.CertFile, p.KeyFile)
		if err != nil {
			return nil, p.unusableFile("cert_file", p.CertFile, fmt.Errorf("%w, with `key_file` (%s)", err, p.KeyFile))
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return config, nil
}

func (p *Profile) readPassword() (string, error) {
	password, err := readText(p.PasswordFile)
	if err != nil {
		return "", p.unusableFile("password_file", p.PasswordFile, err)
	}

	if end := strings.IndexAny(password, "\r\n"); end >= 0 {
		password = password[:end]
	}
	if password == "" {
		return "", p.unusableFile("password_file", p.PasswordFile, errors.New("its first line is empty"))
	}
	return password, nil
}

func (p *Profile) parse(text string) error {
	var table map[string]any
	if _, err := toml.Decode(text, &table); err != nil {
		if syntax, ok := errors.AsType[toml.ParseError](err); ok {
			return fmt.Errorf("line %d is not valid TOML", max(syntax.Position.Line, 1))
		}
		return errors.New("it is not valid TOML")
	}
	for _, key := range slices.Sorted(maps.Keys(table)) {
		if !slices.Contains(keys, key) {
			return fmt.Errorf("unknown key %#q; the keys are %s", key, strings.Join(keys, ", "))
		}
	}

	var err error
	if p.Endpoints, err = parseEndpoints(table["endpoints"]); err != nil {
		return err
	}
	if err := p.parseStrings(table); err != nil {
		return err
	}

	switch {
	case strings.Contains(p.User, ":"):
		return errors.New("`user` must be a name without a colon; the password belongs in `password_file`")
	case (p.User == "") != (p.PasswordFile == ""):
		return errors.New("`user` and `password_file` must be set together")
	case (p.CertFile == "") != (p.KeyFile == ""):
		return errors.New("`cert_file` and `key_file` must be set together")
	case p.CAFile != "" && !isTLS(p.Endpoints[0]):
		return errors.New("`ca_file` needs endpoints that begin with https://")
	case p.CertFile != "" && !isTLS(p.Endpoints[0]):
		return errors.New("`cert_file` needs endpoints that begin with https://")
	}
	return nil
}

// parseStrings sets the user and the paths, which it makes absolute.
func (p *Profile) parseStrings(table map[string]any) error {
	// Unlike filepath.Abs and filepath.Join, this keeps each "..", whose meaning depends on symbolic links.
	directory, _ := filepath.Split(p.Path)
	if !filepath.IsAbs(directory) {
		workingDirectory, err := os.Getwd()
		if err != nil {
			return fmt.Errorf("cannot find its directory: %w", err)
		}
		directory = workingDirectory + string(filepath.Separator) + directory
	}

	fields := map[string]*string{"ca_file": &p.CAFile, "cert_file": &p.CertFile, "key_file": &p.KeyFile, "user": &p.User, "password_file": &p.PasswordFile}
	for _, key := range keys {
		if fields[key] == nil || table[key] == nil {
			continue
		}
		text, _ := table[key].(string)
		if !oneLinePattern.MatchString(text) {
			return fmt.Errorf("`%s` must be a string of one line that is not empty", key)
		}
		if key != "user" && !filepath.IsAbs(text) {
			text = directory + text
		}
		*fields[key] = text
	}
	return nil
}

func (p *Profile) wrap(err error) error {
	return fmt.Errorf("client profile %s: %w", p.Path, err)
}

func (p *Profile) unusableFile(key, path string, err error) error {
	return p.wrap(fmt.Errorf("cannot use `%s` (%s): %w", key, path, err))
}

// readText reads a small UTF-8 file, without its byte-order mark.
func readText(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()

	data, err := io.ReadAll(io.LimitReader(file, fileBytesMax+1))
	switch {
	case err != nil:
		return "", err
	case len(data) > fileBytesMax:
		return "", fmt.Errorf("it is larger than %d KiB", fileBytesMax>>10)
	case !utf8.Valid(data) || slices.Contains(data, 0):
		return "", errors.New("it is not UTF-8 text")
	}
	return strings.TrimLeft(string(data), "\ufeff"), nil
}

func parseEndpoints(value any) ([]string, error) {
	entries, _ := value.([]any)
	if len(entries) == 0 {
		return nil, errors.New("`endpoints` must be a list such as [\"https://db1.internal:2379\"]")
	}

	var endpoints []string
	for index, entry := range entries {
		url, _ := entry.(string)
		url = strings.TrimRight(url, "/")
		if !isEndpointURL(url) {
			return nil, fmt.Errorf("entry %d of `endpoints` must be https://HOST:PORT, or http://HOST:PORT for plaintext", index+1)
		}
		endpoints = append(endpoints, url)
	}

	for _, url := range endpoints {
		if isTLS(url) != isTLS(endpoints[0]) {
			return nil, errors.New("`endpoints` must not mix https:// and http://")
		}
	}
	return endpoints, nil
}

func isEndpointURL(url string) bool {
	match := endpointPattern.FindStringSubmatch(url)
	if match == nil {
		return false
	}

	ipv6, port := match[1], match[2]
	if address, err := netip.ParseAddr(ipv6); ipv6 != "" && (err != nil || !address.Is6()) {
		return false
	}
	_, err := strconv.ParseUint(port, 10, 16)
	return err == nil
}

func isTLS(url string) bool {
	return strings.HasPrefix(url, "https://")
}
