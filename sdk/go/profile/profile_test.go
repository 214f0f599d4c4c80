package profile

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

type connection struct {
	Endpoints      []string
	User, Password string
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func readConfig(path string) (clientv3.Config, error) {
	profile, err := Load(path)
	if err != nil {
		return clientv3.Config{}, err
	}
	return profile.Config()
}

func TestSharedVectorsGiveTheirOptionsOrErrors(t *testing.T) {
	var vectors []struct {
		Name, Profile, Error string
		PasswordFile         *string `json:"password_file"`
		Expected             connection
	}
	data, _ := os.ReadFile("../../../tests/sdk/profiles.json")
	if err := json.Unmarshal(data, &vectors); err != nil {
		t.Fatal(err)
	}

	for _, vector := range vectors {
		directory := t.TempDir()
		write(t, directory+"/client.toml", vector.Profile)
		if vector.PasswordFile != nil {
			write(t, directory+"/password", *vector.PasswordFile)
		}

		config, err := readConfig(directory + "/client.toml")
		if vector.Error == "" {
			if actual := (connection{config.Endpoints, config.Username, config.Password}); !reflect.DeepEqual(actual, vector.Expected) {
				t.Errorf("%s: %v, %v", vector.Name, actual, err)
			}
			continue
		}

		message := strings.ReplaceAll(fmt.Sprint(err), directory, "DIRECTORY")
		namesFile := strings.HasPrefix(message, "client profile DIRECTORY/client.toml: ")
		if !namesFile || !strings.Contains(message, vector.Error) || strings.Contains(message, "hunter2") {
			t.Errorf("%s: %s", vector.Name, message)
		}
	}
}

func TestCertificatesAreReadBesideTheProfile(t *testing.T) {
	certificates, _ := filepath.Abs("../../../tests/system/certificates")
	t.Chdir(t.TempDir())
	if err := os.Symlink(certificates, "tls"); err != nil {
		t.Fatal(err)
	}
	write(t, "client.toml", "endpoints = ['https://db1:2379']\nca_file = 'tls/ca.pem'\ncert_file = 'tls/server.crt'\nkey_file = 'tls/server.key'")
	profile, err := Load("client.toml")
	if err != nil {
		t.Fatal(err)
	}

	t.Chdir(t.TempDir())
	config, err := profile.Config()
	if err != nil {
		t.Fatal(err)
	}
	if config.TLS.RootCAs == nil || len(config.TLS.Certificates) != 1 {
		t.Errorf("the configuration lacks the CA or the certificate: %v", config.TLS)
	}
}
