# What release 0.3 requires, and no more.
clusters:
  - name: lab
