# Defines an index in the memory of the TPM, with TPM2_NV_DefineSpace. The TPM answers 0, or 14c if it has that index already.
printf '\x80\x02\0\0\0\x2d\0\0\x01\x2a\x40\0\0\x01\0\0\0\x09\x40\0\0\x09\0\0\0\0\0' > /tmp/command
printf '\0\0\0\x0e\x01\x50\0\x01\0\x0b\0\x02\0\x02\0\0\0\x08' >> /tmp/command
exec 3<> /dev/tpm0
dd if=/tmp/command bs=64 >&3 2> /dev/null
echo "the TPM answers $(dd bs=64 count=1 <&3 2> /dev/null | xxd -p | cut -c 13-20)"
