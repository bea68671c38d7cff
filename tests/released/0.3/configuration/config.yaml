# Every key that release 0.3 knows.
current: lab
clusters:
  - name: lab
    endpoints: ["10.0.0.1:7440", "c2.example.com:7440"]
    ca: tls/ca.pem
    cert: tls/operator.pem
    key: /etc/berth/operator.key
